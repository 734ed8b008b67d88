package main

import (
	"context"
	"fmt"
	"log"

	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"

	"shop/settings"
)

const schemaText = `{"type": "record", "name": "Payment", "fields": [
	{"name": "customer", "type": "string"}, {"name": "cents", "type": "long"}]}`

var schema = avro.MustParse(schemaText)

type Payment struct {
	Customer string `avro:"customer"`
	Cents    int64  `avro:"cents"`
}

func main() {
	ctx, s := context.Background(), settings.MustLoad()
	scheme, options := "http://", []sr.ClientOpt{}
	if s.TLS != nil {
		scheme, options = "https://", []sr.ClientOpt{sr.DialTLSConfig(s.TLS), sr.BasicAuth(s.User, s.Password)}
	}
	var urls []string
	for _, broker := range s.Brokers {
		urls = append(urls, scheme+broker)
	}
	registry := must(sr.NewClient(append(options, sr.URLs(urls...))...))
	client := must(kgo.NewClient(s.Options()...))
	defer client.Close()

	var header sr.ConfluentHeader
	id := must(registry.RegisterSchema(ctx, "payments-value", sr.Schema{Schema: schemaText}, -1, -1))
	value := must(schema.AppendEncode(must(header.AppendEncode(nil, id, nil)), Payment{"ann", 1250}))
	record := must(client.ProduceSync(ctx, &kgo.Record{Topic: "payments", Value: value}).First())

	// A consumer decodes with the schema that the record names, and should cache it by its ID.
	id, body, err := header.DecodeID(record.Value)
	if err != nil {
		log.Fatal(err)
	}
	written := must(avro.Parse(must(registry.SchemaByID(ctx, id)).Schema))
	var payment Payment
	must(must(avro.Resolve(written, schema)).Decode(body, &payment))
	fmt.Println(payment.Customer, "paid", payment.Cents)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
