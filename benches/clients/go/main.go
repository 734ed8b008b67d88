// Writes a record every 5 ms with acks=all, and prints a line for each acknowledgement:
// producer CLIENT BOOTSTRAP TOPIC. Ends with its standard input. All settings but acks are the client's own.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

const pace = 5 * time.Millisecond

var logs = os.Getenv("CLIENT_LOG") != ""

func main() {
	client, bootstrap, topic := os.Args[1], strings.Split(os.Args[2], ","), os.Args[3]
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	var err error
	if client == "franz-go" {
		err = withFranz(bootstrap, topic)
	} else {
		err = withSarama(bootstrap, topic)
	}
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}

func withFranz(bootstrap []string, topic string) error {
	options := []kgo.Opt{kgo.SeedBrokers(bootstrap...), kgo.DefaultProduceTopic(topic)}
	if logs {
		options = append(options, kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelDebug, nil)))
	}
	client, err := kgo.NewClient(options...)
	if err != nil {
		return err
	}
	for range time.Tick(pace) {
		client.Produce(context.Background(), kgo.StringRecord("x"), func(_ *kgo.Record, err error) { said(err) })
	}
	return nil
}

func withSarama(bootstrap []string, topic string) error {
	if logs {
		sarama.Logger = log.New(os.Stderr, "", 0)
	}
	config := sarama.NewConfig()
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	producer, err := sarama.NewAsyncProducer(bootstrap, config)
	if err != nil {
		return err
	}
	go func() {
		for range producer.Successes() {
			said(nil)
		}
	}()
	go func() {
		for failure := range producer.Errors() {
			said(failure.Err)
		}
	}()
	for range time.Tick(pace) {
		producer.Input() <- &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder("x")}
	}
	return nil
}

func said(err error) {
	if err == nil {
		fmt.Println()
	} else {
		fmt.Fprintln(os.Stderr, err)
	}
}
