import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.*;
import io.etcd.jetcd.op.*;
import io.etcd.jetcd.options.*;
import io.etcd.jetcd.support.Observers;
import io.vertx.core.json.JsonObject;
import java.net.URI;
import java.net.http.*;
import java.util.Base64;
import java.util.concurrent.CompletableFuture;

public class Mail {
    static final String URL = "http://127.0.0.1:2379", KEYSPACE = "orders";
    static final String QUEUE = "{mail}/", JOBS = QUEUE + "jobs/", MARKS = QUEUE + "claims/";
    static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    static String token;

    public static void main(String[] arguments) throws Exception {
        try (Client etcd = Client.builder().endpoints(URL).user(bytes("root")).password(bytes("secret"))
                .header("corestone-keyspace", KEYSPACE).build()) {
            JsonObject starts = call("add", JsonObject.of("key", encode("starts"), "delta", 1));
            System.out.println("start " + starts.getString("value"));

            long lease = etcd.getLeaseClient().grant(10).get().getID();
            var renewals = etcd.getLeaseClient().keepAlive(lease, Observers.observer(response -> {}));
            JsonObject claim = take(etcd, lease), job = claim.getJsonArray("kvs").getJsonObject(0);
            System.out.println("sending " + decode(job.getString("value", "")));
            System.out.println(finish(etcd, decode(job.getString("key")), revision(claim)) ? "finished" : "lost");
            renewals.close();
            etcd.getLeaseClient().revoke(lease).get();
        }
    }

    /** Waits for a job, and returns the claim that holds it. */
    static JsonObject take(Client etcd, long lease) throws Exception {
        while (true) {
            var request = JsonObject.of("prefix", encode(JOBS), "marks", encode(MARKS), "lease", lease);
            JsonObject first = call("claim", request), claim = first;
            while (claim.containsKey("next") && !claim.containsKey("kvs")) {
                claim = call("claim", request.put("start", claim.getString("next")));
            }
            if (claim.containsKey("kvs")) return claim;
            System.out.println("waiting");
            var changed = new CompletableFuture<Object>();
            var since = WatchOption.builder().isPrefix(true).withRevision(revision(first) + 1).build();
            var watch = etcd.getWatchClient().watch(bytes(QUEUE), since, changed::complete, changed::completeExceptionally);
            try (watch) {
                changed.get();
            }
        }
    }

    /** Deletes the job and its mark, unless the job has gone to another consumer. */
    static boolean finish(Client etcd, String job, long claimed) throws Exception {
        ByteSequence mark = bytes(MARKS + job.substring(JOBS.length()));
        return etcd.getKVClient().txn().If(new Cmp(mark, Cmp.Op.EQUAL, CmpTarget.createRevision(claimed)))
                .Then(Op.delete(bytes(job), DeleteOption.DEFAULT), Op.delete(mark, DeleteOption.DEFAULT))
                .commit().get().isSucceeded();
    }

    /** Makes a coordination call. It logs in first, and again when the token has expired. */
    static JsonObject call(String name, JsonObject request) throws Exception {
        var response = token == null ? null : post("coordination/" + name, request);
        if (response == null || response.statusCode() == 401) {
            token = null;
            token = parse(post("auth/authenticate", JsonObject.of("name", "root", "password", "secret"))).getString("token");
            response = post("coordination/" + name, request);
        }
        return parse(response);
    }

    static HttpResponse<String> post(String path, JsonObject body) throws Exception {
        var request = HttpRequest.newBuilder(URI.create(URL + "/v3/" + path)).header("corestone-keyspace", KEYSPACE);
        if (token != null) request.header("Authorization", token);
        request.POST(HttpRequest.BodyPublishers.ofString(body.encode()));
        return HTTP.send(request.build(), HttpResponse.BodyHandlers.ofString());
    }

    static JsonObject parse(HttpResponse<String> response) {
        if (response.statusCode() != 200) throw new IllegalStateException(response.body());
        return new JsonObject(response.body());
    }

    static long revision(JsonObject response) { return Long.parseLong(response.getJsonObject("header").getString("revision")); }
    static ByteSequence bytes(String text) { return ByteSequence.from(text, UTF_8); }
    static String encode(String text) { return Base64.getEncoder().encodeToString(text.getBytes(UTF_8)); }
    static String decode(String base64) { return new String(Base64.getDecoder().decode(base64), UTF_8); }
}
