// Evaluates a flag and reports a purchase for each user from a background queue, with the standard library only.
//
// Usage: FLAG_NODES=http://a:7400,http://b:7400 FEATUREOPS_TOKEN=... go run main.go USER...
package main

import (
	"bytes"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

type object = map[string]any

const (
	maxQueue = 10_000
	maxBatch = 1_000
)

// A Client is safe for concurrent use. Keep one for the life of the process.
type Client struct {
	nodes    []string
	token    string
	http     http.Client
	producer string
	queue    chan object
	done     chan struct{}
	// Dropped counts the events that were lost or not counted. Each cause is logged.
	Dropped atomic.Uint64
}

func NewClient(nodes []string, token string) (*Client, error) {
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		return nil, err
	}
	client := &Client{nodes: nodes, token: token, http: http.Client{Timeout: 5 * time.Second}, producer: hex.EncodeToString(id)}
	client.queue, client.done = make(chan object, maxQueue), make(chan struct{})
	go client.run()
	return client, nil
}

// Bool evaluates a flag, which records the exposure. OpenFeature's OFREP provider sends the same request.
func (c *Client) Bool(flag, user string, fallback bool) (bool, error) {
	// A disabled flag has no value.
	answer := struct{ Value bool }{fallback}
	request := object{"context": object{"targetingKey": user}}
	if err := c.post("/ofrep/v1/evaluate/flags/"+url.PathEscape(flag), request, &answer, 1); err != nil {
		return fallback, err
	}
	return answer.Value, nil
}

// Track queues an event and never waits. Do not call it after Close.
func (c *Client) Track(event, user string, value float64) {
	if math.IsNaN(value) || math.IsInf(value, 0) {
		c.drop(1, "the value is not finite")
		return
	}
	select {
	case c.queue <- object{"metric": event, "unit": user, "value": value, "eventTime": time.Now().UTC()}:
	default:
		c.drop(1, "the queue is full")
	}
}

// Close waits until the queued events are sent or given up.
func (c *Client) Close() {
	close(c.queue)
	<-c.done
}

func (c *Client) run() {
	defer close(c.done)
	sequence := 0
	for first := range c.queue {
		batch := []object{first}
		for len(batch) < maxBatch && len(c.queue) > 0 {
			batch = append(batch, <-c.queue)
		}
		sequence++
		c.report(batch, sequence)
	}
}

// report's retries have the same producer and sequence, so the batch counts once.
func (c *Client) report(batch []object, sequence int) {
	request := object{"environment": "production", "producer": c.producer, "sequence": sequence, "outcomes": batch}
	var answer struct {
		Verdicts []struct{ Verdict, Detail string }
	}
	if err := c.post("/featureops.v1.FactService/ReportOutcomes", request, &answer, 5); err != nil {
		c.drop(len(batch), err.Error())
	}
	for _, one := range answer.Verdicts {
		// These two are ordinary: the user has no exposure yet, or no experiment uses the metric.
		if one.Verdict != "WAITING" && one.Verdict != "UNUSED" {
			c.drop(1, one.Verdict+" "+one.Detail)
		}
	}
}

func (c *Client) drop(events int, cause string) {
	c.Dropped.Add(uint64(events))
	log.Printf("dropped %d events: %s", events, cause)
}

// post tries the nodes in turn, for so many rounds.
func (c *Client) post(path string, request, answer any, rounds int) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	for round := 0; round < rounds; round++ {
		time.Sleep(time.Duration(round) * time.Second)
		for _, node := range c.nodes {
			var retry bool
			if retry, err = c.send(node+path, body, answer); !retry {
				return err
			}
		}
	}
	return err
}

func (c *Client) send(address string, body []byte, answer any) (retry bool, err error) {
	request, err := http.NewRequest(http.MethodPost, address, bytes.NewReader(body))
	if err != nil {
		return false, err
	}
	request.Header.Set("Content-Type", "application/json")
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	response, err := c.http.Do(request)
	if err != nil {
		return true, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		return true, err
	}
	if status := response.StatusCode; status != http.StatusOK {
		return status >= 500 || status == http.StatusTooManyRequests, fmt.Errorf("HTTP %d: %s", status, content)
	}
	return false, json.Unmarshal(content, answer)
}

func main() {
	client, err := NewClient(strings.Split(os.Getenv("FLAG_NODES"), ","), os.Getenv("FEATUREOPS_TOKEN"))
	if err != nil {
		log.Fatal(err)
	}
	for _, user := range os.Args[1:] {
		enabled, err := client.Bool("checkout", user, false)
		if err != nil {
			log.Print(err)
		}
		fmt.Println(user, enabled)
		client.Track("purchase", user, 19.9)
	}
	client.Close()
}
