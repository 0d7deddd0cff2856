// Reports a purchase for each user from a background queue, with the JDK only (17 or later).
// Usage: FLAG_NODES=http://a:7400,http://b:7400 FEATUREOPS_TOKEN=... java Events.java USER...

import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.regex.Pattern;

/** Safe for concurrent use. Keep one for the life of the process. */
public final class Events {
    private static final int MAX_QUEUE = 10_000;
    private static final int MAX_BATCH = 1_000;
    private static final String PATH = "/featureops.v1.FactService/ReportOutcomes";
    private static final int ROUNDS = 5;
    // WAITING and UNUSED are ordinary: the user has no exposure yet, or no experiment uses the metric.
    private static final Pattern NOT_COUNTED = Pattern.compile("\"verdict\":\"(?!WAITING\"|UNUSED\")");

    private final HttpClient http = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private final UUID producer = UUID.randomUUID();
    private final BlockingQueue<String> queue = new ArrayBlockingQueue<>(MAX_QUEUE);
    private final Thread sender = new Thread(this::run, "events");
    private final AtomicLong dropped = new AtomicLong();
    private volatile boolean isClosed;
    private final List<String> nodes;
    private final String token;

    public Events(List<String> nodes, String token) {
        this.nodes = nodes;
        this.token = token;
        sender.setDaemon(true);
        sender.start();
    }

    /** Queues an event and never waits. */
    public void track(String event, String user, double value) {
        String outcome = """
            {"metric": %s, "unit": %s, "value": %s, "eventTime": "%s"}
            """.formatted(quote(event), quote(user), value, Instant.now());
        if (isClosed || !Double.isFinite(value) || !queue.offer(outcome)) {
            drop(1, "the queue is full or closed, or the value is not finite");
        }
    }

    /** The events that were lost or not counted. Each cause is logged. */
    public long dropped() {
        return dropped.get();
    }

    /** Waits until the queued events are sent or given up. */
    public void close() throws InterruptedException {
        isClosed = true;
        sender.join();
    }

    private void run() {
        try {
            for (long sequence = 1; !isClosed || !queue.isEmpty(); ) {
                String first = queue.poll(100, TimeUnit.MILLISECONDS);
                if (first != null) {
                    var batch = new ArrayList<>(List.of(first));
                    queue.drainTo(batch, MAX_BATCH - 1);
                    report(batch, sequence++);
                }
            }
        } catch (InterruptedException stopped) {
            drop(queue.size(), "the sender was interrupted");
        }
    }

    /** Its retries have the same producer and sequence, so the batch counts once. */
    private void report(List<String> batch, long sequence) throws InterruptedException {
        try {
            String answer = post("""
                {"environment": "production", "producer": "%s", "sequence": %s, "outcomes": [%s]}
                """.formatted(producer, sequence, String.join(",", batch)));
            long uncounted = NOT_COUNTED.matcher(answer).results().count();
            if (uncounted > 0) {
                drop(uncounted, answer);
            }
        } catch (IOException error) {
            drop(batch.size(), error.toString());
        }
    }

    private void drop(long events, String cause) {
        dropped.addAndGet(events);
        System.err.println("dropped " + events + " events: " + cause);
    }

    private String post(String body) throws IOException, InterruptedException {
        IOException failure = null;
        for (int round = 0; round < ROUNDS; round++) {
            Thread.sleep(round * 1_000L);
            for (String node : nodes) {
                HttpResponse<String> response;
                try {
                    response = http.send(request(node, body), HttpResponse.BodyHandlers.ofString());
                } catch (IOException error) {
                    failure = error;
                    continue;
                }
                int status = response.statusCode();
                if (status == 200) {
                    return response.body();
                }
                failure = new IOException("HTTP " + status + ": " + response.body());
                if (status < 500 && status != 429) {
                    throw failure;
                }
            }
        }
        throw failure;
    }

    private HttpRequest request(String node, String body) {
        var request = HttpRequest.newBuilder(URI.create(node + PATH)).timeout(Duration.ofSeconds(5));
        if (token != null) {
            request.header("Authorization", "Bearer " + token);
        }
        return request.header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofString(body)).build();
    }

    /** The JDK has no JSON library. Use your service's own. */
    private static String quote(String text) {
        var quoted = new StringBuilder("\"");
        for (char letter : text.toCharArray()) {
            quoted.append(letter < ' ' || letter == '"' || letter == '\\' ? "\\u%04x".formatted((int) letter) : letter);
        }
        return quoted.append('"').toString();
    }

    public static void main(String[] users) throws InterruptedException {
        var events = new Events(List.of(System.getenv("FLAG_NODES").split(",")), System.getenv("FEATUREOPS_TOKEN"));
        for (String user : users) {
            events.track("purchase", user, 19.9);
        }
        events.close();
    }
}
