// Evaluates flags and tracks events on a node or a relay, with OpenFeature's Go SDK.
// Each line of input is "read FLAG USER" or "track EVENT USER VALUE".
//
// Usage: go mod tidy && FEATUREOPS_SERVER=http://127.0.0.1:7410 FEATUREOPS_TOKEN=... go run .
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"

	"github.com/open-feature/go-sdk/openfeature"
)

func main() {
	provider := NewTrackingProvider(os.Getenv("FEATUREOPS_SERVER"), os.Getenv("FEATUREOPS_TOKEN"))
	if err := openfeature.SetProviderAndWait(provider); err != nil {
		log.Fatal(err)
	}
	client, ctx := openfeature.NewDefaultClient(), context.Background()

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var verb, name, key string
		var value float64
		fmt.Sscan(lines.Text(), &verb, &name, &key, &value)
		user := openfeature.NewEvaluationContext(key, nil)
		if verb == "track" {
			client.Track(ctx, name, user, openfeature.NewTrackingEventDetails(value))
			continue
		}
		// After an error, the value is the fallback value.
		details, err := client.BooleanValueDetails(ctx, name, false, user)
		if err != nil {
			log.Print(err)
		}
		stale, _ := details.FlagMetadata.GetBool("featureopsStale")
		fmt.Printf("value=%t reason=%s stale=%t\n", details.Value, details.Reason, stale)
	}

	openfeature.Shutdown()
	if provider.Dropped.Load() > 0 {
		os.Exit(1)
	}
}
