package main

import (
	"context"
	"log"
	"os"

	"github.com/twmb/franz-go/pkg/kgo"

	"shop/settings"
)

func main() {
	session, err := kgo.NewGroupTransactSession(settings.MustLoad().Options(
		kgo.TransactionalID("shop-invoicing-"+os.Getenv("INSTANCE")),
		kgo.ConsumerGroup("shop-invoicing"),
		kgo.ConsumeTopics("orders"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.DefaultProduceTopic("invoices"),
	)...)
	if err != nil {
		log.Fatal(err)
	}
	defer session.Close()

	ctx := context.Background()
	// Aborts what the previous run left open, which would block the group's offsets until it times out.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		log.Fatal(err)
	}
	for {
		fetches := session.PollRecords(ctx, 500)
		fetches.EachError(func(topic string, partition int32, err error) {
			log.Printf("%s/%d: %v", topic, partition, err)
		})
		var invoices []*kgo.Record
		for order := range fetches.RecordsAll() {
			invoices = append(invoices, kgo.KeySliceRecord(order.Key, append([]byte("invoice for "), order.Value...)))
		}
		if err := session.Begin(); err != nil {
			log.Fatal(err)
		}
		failure := session.ProduceSync(ctx, invoices...).FirstErr()
		// After a failure or a rebalance, End aborts and rewinds to the committed offsets.
		committed, err := session.End(ctx, failure == nil)
		if err != nil {
			log.Fatal(err)
		}
		if !committed {
			log.Printf("aborted; produce error: %v", failure)
		}
	}
}
