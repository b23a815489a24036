import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;

/** One flash sale, with a thread per request. {@code ../src/flash_sale.rs} sends its schedule. */
final class FlashSale {
    private final String key;
    private final Duration timeout;
    // These times are in nanoseconds.
    private final long hold;
    private final long warmUp;
    private final long measured;
    private final long[] arrivals;

    // The monitor of this object guards the fields below.
    private final int[] shares;
    private int failed;
    private int holders;
    private int overlaps;

    FlashSale(String json) {
        key = Work.field(json, "key").replace("\"", "");
        timeout = Duration.ofNanos(Long.parseLong(Work.field(json, "timeout")));
        hold = Long.parseLong(Work.field(json, "hold"));
        warmUp = Long.parseLong(Work.field(json, "warm_up"));
        measured = Long.parseLong(Work.field(json, "measured"));
        shares = new int[Integer.parseInt(Work.field(json, "clients"))];

        var list = json.substring(json.indexOf('[') + 1, json.indexOf(']'));
        arrivals = Arrays.stream(list.split(",")).mapToLong(Long::parseLong).toArray();
    }

    static boolean isSchedule(String json) {
        return json.contains("\"arrivals\"");
    }

    int clients() {
        return shares.length;
    }

    /** Sends the requests through the clients in turn, and returns the sample as JSON. */
    String execute(List<Client> clients, ExecutorService threads) throws Exception {
        for (var client : clients) {
            client.acquire(key).close();
        }

        long start = System.nanoTime();
        var calls = new ArrayList<Future<?>>();
        for (long arrival : arrivals) {
            int index = calls.size() % shares.length;
            Run.sleepUntil(start + arrival);
            calls.add(threads.submit(() -> call(index, clients.get(index), start + warmUp)));
        }
        for (var call : calls) {
            call.get();
        }

        var json = """
                {"cycles":%s,"shares":%s,"failed":%s,"lost":0,"seconds":%s,"waits":[],\
                "overlaps":%s,"disorders":0}""";
        int grants = Arrays.stream(shares).sum();
        return json.formatted(grants, Arrays.toString(shares), failed, measured / 1e9, overlaps);
    }

    private void call(int index, Client client, long measuredFrom) {
        try (var guard = client.acquire(key, timeout)) {
            long now = System.nanoTime();
            if (now - measuredFrom >= 0 && now - measuredFrom < measured) {
                count(index, guard != null);
            }
            if (guard != null) {
                enter();
                Run.sleepUntil(now + hold);
                leave();
            }
        } catch (Exception error) {
            System.err.println("a request of the flash sale failed: " + error);
        }
    }

    private synchronized void count(int index, boolean isGranted) {
        if (isGranted) {
            shares[index]++;
        } else {
            failed++;
        }
    }

    private synchronized void enter() {
        if (holders > 0) {
            overlaps++;
        }
        holders++;
    }

    private synchronized void leave() {
        holders--;
    }
}
