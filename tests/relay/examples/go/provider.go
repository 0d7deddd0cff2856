package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/open-feature/go-sdk-contrib/providers/ofrep"
	"github.com/open-feature/go-sdk/openfeature"
)

const (
	maxQueue = 10_000
	maxBatch = 500
	retryFor = time.Minute
)

// Other verdicts are ordinary, such as that for a user who is in no experiment.
var mistakes = []string{"UNKNOWN_METRIC", "MISSING_UNIT", "MISSING_VALUE", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM"}

// TrackingProvider is OpenFeature's OFREP provider, plus the Track that it lacks. It works with a node and with a relay.
type TrackingProvider struct {
	*ofrep.Provider
	url, token string
	http       http.Client
	queue      chan json.RawMessage
	closing    sync.RWMutex
	closed     bool
	done       chan struct{}
	// Dropped counts the events that the server refused or did not acknowledge. Each cause is logged.
	Dropped atomic.Int64
}

func NewTrackingProvider(url, token string) *TrackingProvider {
	p := &TrackingProvider{
		Provider: ofrep.NewProvider(url, ofrep.WithBearerToken(token)),
		url:      url + "/featureops.v1.TrackingService/ReportActivity",
		token:    token,
		http:     http.Client{Timeout: 5 * time.Second},
		queue:    make(chan json.RawMessage, maxQueue),
		done:     make(chan struct{}),
	}
	go p.run()
	return p
}

// Track queues the event and never waits for the network.
func (p *TrackingProvider) Track(_ context.Context, event string, user openfeature.EvaluationContext, details openfeature.TrackingEventDetails) {
	// Guardrails read the user's attributes, and metrics read the event's.
	attributes := user.Attributes()
	for name, value := range details.Attributes() {
		attributes[name] = value
	}
	outcome := map[string]any{"metric": event, "unit": user.TargetingKey(), "attributes": attributes, "eventTime": time.Now().UTC()}
	// The Go SDK cannot tell 0 from no value, so give an event that is merely counted the value 1.
	outcome["value"] = details.Value()
	if id, ok := attributes["featureopsEventId"]; ok {
		outcome["id"] = fmt.Sprint(id)
		delete(attributes, "featureopsEventId")
	}
	encoded, err := json.Marshal(outcome)
	if err != nil {
		p.drop(1, err)
		return
	}
	p.closing.RLock()
	defer p.closing.RUnlock()
	if p.closed {
		p.drop(1, "the provider is shut down")
		return
	}
	select {
	case p.queue <- encoded:
	default:
		p.drop(1, "the queue is full")
	}
}

func (p *TrackingProvider) Init(openfeature.EvaluationContext) error { return nil }

// Shutdown waits until the queued events are acknowledged or dropped.
func (p *TrackingProvider) Shutdown() {
	p.closing.Lock()
	if !p.closed {
		p.closed = true
		close(p.queue)
	}
	p.closing.Unlock()
	<-p.done
}

func (p *TrackingProvider) run() {
	defer close(p.done)
	for first := range p.queue {
		batch := []json.RawMessage{first}
		for len(batch) < maxBatch && len(p.queue) > 0 {
			batch = append(batch, <-p.queue)
		}
		// Every attempt has the same id, so the batch counts once even if only the answer was lost.
		id, deadline := rand.Text(), time.Now().Add(retryFor)
		retry, err := p.post(id, batch)
		for retry && time.Now().Before(deadline) {
			time.Sleep(time.Second)
			retry, err = p.post(id, batch)
		}
		if err != nil {
			p.drop(len(batch), err)
		}
	}
}

func (p *TrackingProvider) post(id string, batch []json.RawMessage) (retry bool, err error) {
	body, err := json.Marshal(map[string]any{"batchId": id, "outcomes": batch, "sendTime": time.Now().UTC()})
	if err != nil {
		return false, err
	}
	request, err := http.NewRequest(http.MethodPost, p.url, bytes.NewReader(body))
	if err != nil {
		return false, err
	}
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Authorization", "Bearer "+p.token)
	response, err := p.http.Do(request)
	if err != nil {
		return true, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if err != nil {
		return true, err
	}
	if status := response.StatusCode; status != http.StatusOK {
		return status == http.StatusTooManyRequests || status >= 500, fmt.Errorf("HTTP %d: %s", status, answer)
	}
	return false, p.readVerdicts(answer)
}

// readVerdicts logs the events that a node found fault with. A relay answers before a node has seen them.
func (p *TrackingProvider) readVerdicts(answer []byte) error {
	var report struct {
		Verdicts []struct {
			Verdict, Detail string
			// The history keeps the event, so it is not lost.
			Stored bool
		}
	}
	if err := json.Unmarshal(answer, &report); err != nil {
		return err
	}
	for _, event := range report.Verdicts {
		if !slices.Contains(mistakes, event.Verdict) {
			continue
		}
		if event.Stored {
			log.Printf("%s: %s", event.Verdict, event.Detail)
		} else {
			p.drop(1, event.Verdict+": "+event.Detail)
		}
	}
	return nil
}

func (p *TrackingProvider) drop(events int, cause any) {
	p.Dropped.Add(int64(events))
	log.Printf("dropped %d events: %v", events, cause)
}
