package settings

import (
	"crypto/tls"
	"crypto/x509"
	"log"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

type Settings struct {
	Brokers        []string
	User, Password string
	TLS            *tls.Config
}

// MustLoad ends the program if the settings cannot be read.
func MustLoad() Settings {
	file := map[string]string{"bootstrap.servers": "localhost:9092"}
	if path := os.Getenv("KAFKA_CONFIG"); path != "" {
		for line := range strings.SplitSeq(string(mustRead(path)), "\n") {
			name, value, _ := strings.Cut(line, "=")
			file[name] = value
		}
	}
	s := Settings{User: file["sasl.username"], Password: file["sasl.password"]}
	s.Brokers = strings.Split(file["bootstrap.servers"], ",")
	if path := file["ssl.ca.location"]; path != "" {
		s.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		if !s.TLS.RootCAs.AppendCertsFromPEM(mustRead(path)) {
			log.Fatalf("no certificate in %s", path)
		}
	}
	return s
}

// Options returns the options for connecting, followed by more.
func (s Settings) Options(more ...kgo.Opt) []kgo.Opt {
	options := []kgo.Opt{kgo.SeedBrokers(s.Brokers...), kgo.DialTLSConfig(s.TLS)}
	if s.User != "" {
		options = append(options, kgo.SASL(scram.Auth{User: s.User, Pass: s.Password}.AsSha256Mechanism()))
	}
	return append(options, more...)
}

func mustRead(path string) []byte {
	content, err := os.ReadFile(path)
	if err != nil {
		log.Fatal(err)
	}
	return content
}
