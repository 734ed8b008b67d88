package main

import (
	"bufio"
	"context"
	"errors"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"shop/settings"
)

func main() {
	client, err := kgo.NewClient(settings.MustLoad().Options(kgo.DefaultProduceTopic("orders"))...)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx := context.Background()
	var deliveries kgo.FirstErrPromise
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		customer, item, _ := strings.Cut(lines.Text(), ":")
		client.Produce(ctx, kgo.KeyStringRecord(customer, item), deliveries.Promise())
	}
	// Err waits until every record is committed or has failed.
	if err := errors.Join(deliveries.Err(), lines.Err()); err != nil {
		log.Fatal(err)
	}
}
