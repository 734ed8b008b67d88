package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/twmb/franz-go/pkg/kgo"

	"shop/settings"
)

func main() {
	options := settings.MustLoad().Options(kgo.ConsumerGroup("shop-orders"), kgo.ConsumeTopics("orders"), kgo.AutoCommitMarks())
	client, err := kgo.NewClient(options...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close() // Commits the marked records, and leaves the group.

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	for {
		fetches := client.PollFetches(ctx)
		if ctx.Err() != nil {
			return
		}
		fetches.EachError(func(topic string, partition int32, err error) {
			log.Printf("%s/%d: %v", topic, partition, err)
		})
		for order := range fetches.RecordsAll() {
			fmt.Printf("%s ordered %s\n", order.Key, order.Value)
			client.MarkCommitRecords(order)
		}
	}
}
