// Evaluates a flag and reports a purchase for each user, with the standard library only.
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
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"
)

type object = map[string]any

// A Client is safe for concurrent use. Keep one for the life of the process.
type Client struct {
	nodes    []string
	token    string
	http     http.Client
	producer string
	sequence atomic.Uint64
}

func NewClient(nodes []string, token string) (*Client, error) {
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		return nil, err
	}
	return &Client{nodes: nodes, token: token, http: http.Client{Timeout: 5 * time.Second}, producer: hex.EncodeToString(id)}, nil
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

// Track reports an event. Its retries have the same producer and sequence, so it counts once.
func (c *Client) Track(event, user string, value float64) error {
	outcome := object{"metric": event, "unit": user, "value": value, "eventTime": time.Now().UTC()}
	request := object{"environment": "production", "producer": c.producer, "sequence": c.sequence.Add(1), "outcomes": []object{outcome}}
	var answer struct {
		Verdicts []struct{ Verdict, Detail string }
	}
	if err := c.post("/featureops.v1.FactService/ReportOutcomes", request, &answer, 5); err != nil {
		return err
	}
	for _, one := range answer.Verdicts {
		// These two are ordinary: the user has no exposure yet, or no experiment uses the metric.
		if one.Verdict != "WAITING" && one.Verdict != "UNUSED" {
			return fmt.Errorf("%s was not counted: %s %s", event, one.Verdict, one.Detail)
		}
	}
	return nil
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
		if err := client.Track("purchase", user, 19.9); err != nil {
			log.Fatal(err)
		}
	}
}
