// Evaluates flags and tracks events on a node or a relay, with OpenFeature's Java SDK (JDK 17 or later).
// Each line of input is "read FLAG USER" or "track EVENT USER VALUE".
//
// Usage: mvn dependency:copy-dependencies && javac -cp 'target/dependency/*' -d target *.java
//        FEATUREOPS_SERVER=http://127.0.0.1:7410 FEATUREOPS_TOKEN=... java -cp 'target:target/dependency/*' Shop

import dev.openfeature.sdk.ImmutableContext;
import dev.openfeature.sdk.MutableTrackingEventDetails;
import dev.openfeature.sdk.OpenFeatureAPI;
import java.util.Scanner;

public final class Shop {
    public static void main(String[] arguments) {
        var provider = new TrackingProvider(System.getenv("FEATUREOPS_SERVER"), System.getenv("FEATUREOPS_TOKEN"));
        var api = OpenFeatureAPI.getInstance();
        api.setProviderAndWait(provider);
        var client = api.getClient();

        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            String[] words = lines.nextLine().split(" ");
            var user = new ImmutableContext(words[2]);
            if (words[0].equals("track")) {
                client.track(words[1], user, new MutableTrackingEventDetails(Double.valueOf(words[3])));
                continue;
            }
            // After an error, the value is the fallback value.
            var details = client.getBooleanDetails(words[1], false, user);
            if (details.getErrorCode() != null) {
                System.err.println(details.getErrorMessage());
            }
            boolean stale = Boolean.TRUE.equals(details.getFlagMetadata().getBoolean("featureopsStale"));
            System.out.printf("value=%b reason=%s stale=%b%n", details.getValue(), details.getReason(), stale);
        }

        // The API's own shutdown does not wait long for a provider.
        provider.shutdown();
        api.shutdown();
        System.exit(provider.dropped() == 0 ? 0 : 1);
    }
}
