package shop

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// startTidemark returns the brokers of three nodes, and a function that sends a command such as "kill-leader".
func startTidemark(t *testing.T) (brokers []string, command func(string)) {
	cmd := exec.Command("tidemarkd", "--dev", "--nodes", "3")
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	check(t, err)
	stdout, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	t.Cleanup(func() {
		check(t, stdin.Close())
		check(t, cmd.Wait())
	})

	var reply struct {
		Servers string `json:"bootstrap_servers"`
		Error   string `json:"error"`
	}
	replies := json.NewDecoder(stdout)
	check(t, replies.Decode(&reply))
	return strings.Split(reply.Servers, ","), func(line string) {
		_, err := fmt.Fprintln(stdin, line)
		check(t, err)
		check(t, replies.Decode(&reply))
		if reply.Error != "" {
			t.Fatal(reply.Error)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestOrdersSurviveTheLossOfABroker(t *testing.T) {
	brokers, command := startTidemark(t)
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.DefaultProduceTopic("orders"), kgo.AllowAutoTopicCreation())
	check(t, err)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	check(t, client.ProduceSync(ctx, kgo.StringRecord("tea")).FirstErr())
	command("kill-leader orders")

	client.AddConsumeTopics("orders")
	fetches := client.PollRecords(ctx, 1)
	check(t, fetches.Err())
	if item := string(fetches.Records()[0].Value); item != "tea" {
		t.Fatalf("got %q, want tea", item)
	}
}
