package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"shop/settings"
)

var errInvalidAddress = errors.New("invalid address")

func sendEmail(address string) error {
	if !strings.Contains(address, "@") {
		return errInvalidAddress
	}
	_, err := fmt.Println("mailed", address)
	return err
}

func main() {
	client, err := kgo.NewClient(settings.MustLoad().Options(
		kgo.ShareGroup("shop-mailer"),
		kgo.ConsumeTopics("emails"),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				if result.Err != nil {
					log.Printf("jobs of partition %d may run again: %v", result.Partition, result.Err)
				}
			}
		}),
	)...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(topic string, partition int32, err error) {
			log.Printf("%s/%d: %v", topic, partition, err)
		})
		for job := range fetches.RecordsAll() {
			switch err := sendEmail(string(job.Value)); {
			case err == nil:
				job.Ack(kgo.AckAccept)
			case errors.Is(err, errInvalidAddress): // A retry would not help.
				job.Ack(kgo.AckReject)
			default:
				job.Ack(kgo.AckRelease)
			}
		}
	}
}
