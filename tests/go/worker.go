// A share consumer of franz-go that accepts records until it is killed:
//
//	worker BROKERS CA_FILE USER PASSWORD TOPIC GROUP
//
// It prints the lines that tests/python/queues/workers.py reads.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

func main() {
	authority, err := os.ReadFile(os.Args[2])
	if err != nil {
		log.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	var failed sync.Map
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.DialTLSConfig(&tls.Config{RootCAs: roots}),
		kgo.SASL(scram.Auth{User: os.Args[3], Pass: os.Args[4]}.AsSha256Mechanism()),
		kgo.ConsumeTopics(os.Args[5]),
		kgo.ShareGroup(os.Args[6]),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, result := range results {
				if result.Err != nil {
					failed.Store(result.Partition, true)
				}
			}
		}),
	)
	if err != nil {
		log.Fatal(err)
	}
	for {
		fetches := client.PollFetches(context.Background())
		if err := fetches.Err(); err != nil {
			log.Fatal("poll: ", err)
		}
		offsets := map[int32][]byte{}
		fetches.EachRecord(func(record *kgo.Record) {
			offsets[record.Partition] = fmt.Appendf(offsets[record.Partition], " %d", record.Offset)
		})
		for partition, text := range offsets {
			report("got", partition, text)
		}
		failed.Clear()
		client.MarkAcks(kgo.AckAccept)
		if err := client.FlushAcks(context.Background()); err != nil {
			log.Fatal(err)
		}
		for partition, text := range offsets {
			if _, hasFailed := failed.Load(partition); !hasFailed {
				report("accepted", partition, text)
			}
		}
	}
}

func report(event string, partition int32, offsets []byte) {
	fmt.Printf("%s %d %d%s\n", event, time.Now().UnixMicro(), partition, offsets)
}
