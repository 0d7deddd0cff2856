import com.fasterxml.jackson.databind.ObjectMapper;
import com.google.common.collect.ImmutableList;
import com.google.common.collect.ImmutableMap;
import dev.openfeature.contrib.providers.ofrep.OfrepProvider;
import dev.openfeature.contrib.providers.ofrep.OfrepProviderOptions;
import dev.openfeature.sdk.EvaluationContext;
import dev.openfeature.sdk.FeatureProvider;
import dev.openfeature.sdk.Metadata;
import dev.openfeature.sdk.ProviderEvaluation;
import dev.openfeature.sdk.TrackingEventDetails;
import dev.openfeature.sdk.Value;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/** OpenFeature's OFREP provider, plus the {@code track} that it lacks. It works with a node and with a relay. */
public final class TrackingProvider implements FeatureProvider {
    private static final int MAX_QUEUE = 10_000;
    private static final int MAX_BATCH = 500;
    private static final Duration RETRY_FOR = Duration.ofMinutes(1);
    /** Other verdicts are ordinary, such as that for a user who is in no experiment. */
    private static final Set<String> MISTAKES =
            Set.of("UNKNOWN_METRIC", "MISSING_UNIT", "MISSING_VALUE", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM");

    private final ObjectMapper json = new ObjectMapper();
    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private final BlockingQueue<Map<String, Object>> queue = new ArrayBlockingQueue<>(MAX_QUEUE);
    private final Thread sender = new Thread(this::run, "events");
    private final AtomicLong dropped = new AtomicLong();
    private final OfrepProvider flags;
    private final HttpRequest.Builder request;
    private volatile boolean isClosed;

    public TrackingProvider(String url, String token) {
        var headers = ImmutableMap.of("Authorization", ImmutableList.of("Bearer " + token));
        flags = OfrepProvider.constructProvider(OfrepProviderOptions.builder().baseUrl(url).headers(headers).build());
        request = HttpRequest.newBuilder(URI.create(url + "/featureops.v1.TrackingService/ReportActivity"))
                .headers("Authorization", "Bearer " + token, "Content-Type", "application/json")
                .timeout(Duration.ofSeconds(5));
        sender.setDaemon(true);
        sender.start();
    }

    /** Queues the event and never waits for the network. */
    @Override
    public synchronized void track(String event, EvaluationContext user, TrackingEventDetails details) {
        // Guardrails read the user's attributes, and metrics read the event's.
        var attributes = new HashMap<>(user.asObjectMap());
        var outcome = new HashMap<String, Object>(Map.of("metric", event, "eventTime", Instant.now().toString()));
        outcome.put("unit", attributes.remove("targetingKey"));
        if (details != null) {
            attributes.putAll(details.asObjectMap());
            details.getValue().ifPresent(value -> outcome.put("value", value));
        }
        if (attributes.containsKey("featureopsEventId")) {
            outcome.put("id", String.valueOf(attributes.remove("featureopsEventId")));
        }
        attributes.replaceAll((name, value) -> value instanceof Instant ? value.toString() : value);
        outcome.put("attributes", attributes);
        if (isClosed || !queue.offer(outcome)) {
            drop(1, "the queue is full, or the provider is shut down");
        }
    }

    /** The events that the server refused or did not acknowledge. Each cause is logged. */
    public long dropped() {
        return dropped.get();
    }

    /** Waits until the queued events are acknowledged or dropped. */
    @Override
    public void shutdown() {
        synchronized (this) {
            isClosed = true;
        }
        try {
            sender.join();
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
        flags.shutdown();
    }

    private void run() {
        try {
            while (!isClosed || !queue.isEmpty()) {
                var first = queue.poll(100, TimeUnit.MILLISECONDS);
                if (first != null) {
                    var batch = new ArrayList<>(List.of(first));
                    queue.drainTo(batch, MAX_BATCH - 1);
                    send(batch);
                }
            }
        } catch (InterruptedException interrupted) {
            drop(queue.size(), "the sender was interrupted");
        }
    }

    /** Every attempt has the same id, so the batch counts once even if only the answer was lost. */
    private void send(List<Map<String, Object>> batch) throws InterruptedException {
        String id = UUID.randomUUID().toString(), problem = "";
        for (var deadline = Instant.now().plus(RETRY_FOR); Instant.now().isBefore(deadline); Thread.sleep(1_000)) {
            try {
                var body = Map.of("batchId", id, "outcomes", batch, "sendTime", Instant.now().toString());
                var post = request.POST(HttpRequest.BodyPublishers.ofByteArray(json.writeValueAsBytes(body))).build();
                var response = http.send(post, HttpResponse.BodyHandlers.ofString());
                int status = response.statusCode();
                if (status == 200) {
                    readVerdicts(response.body());
                    return;
                }
                problem = "HTTP " + status + ": " + response.body();
                if (status != 429 && status < 500) {
                    break;
                }
            } catch (IOException error) {
                problem = error.toString();
            }
        }
        drop(batch.size(), problem);
    }

    /** Logs the events that a node found fault with. A relay answers before a node has seen them. */
    private void readVerdicts(String answer) throws IOException {
        for (var event : json.readTree(answer).path("verdicts")) {
            String verdict = event.path("verdict").asText();
            if (!MISTAKES.contains(verdict)) {
                continue;
            }
            String cause = verdict + ": " + event.path("detail").asText();
            // The history keeps the event, so it is not lost.
            if (event.path("stored").asBoolean()) {
                System.err.println(cause);
            } else {
                drop(1, cause);
            }
        }
    }

    private void drop(int events, String cause) {
        dropped.addAndGet(events);
        System.err.println("dropped " + events + " events: " + cause);
    }

    // OfrepProvider is final, so the rest delegates to it.

    @Override
    public Metadata getMetadata() {
        return flags.getMetadata();
    }

    @Override
    public ProviderEvaluation<Boolean> getBooleanEvaluation(String key, Boolean fallback, EvaluationContext user) {
        return flags.getBooleanEvaluation(key, fallback, user);
    }

    @Override
    public ProviderEvaluation<String> getStringEvaluation(String key, String fallback, EvaluationContext user) {
        return flags.getStringEvaluation(key, fallback, user);
    }

    @Override
    public ProviderEvaluation<Integer> getIntegerEvaluation(String key, Integer fallback, EvaluationContext user) {
        return flags.getIntegerEvaluation(key, fallback, user);
    }

    @Override
    public ProviderEvaluation<Double> getDoubleEvaluation(String key, Double fallback, EvaluationContext user) {
        return flags.getDoubleEvaluation(key, fallback, user);
    }

    @Override
    public ProviderEvaluation<Value> getObjectEvaluation(String key, Value fallback, EvaluationContext user) {
        return flags.getObjectEvaluation(key, fallback, user);
    }
}
