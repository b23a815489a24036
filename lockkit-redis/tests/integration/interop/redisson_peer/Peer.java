import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Operates Redisson's locks on command. The arguments are `single` or `cluster`, and an address.
 *
 * <p>A command is a line of tab-separated fields: thread, operation, kind of lock, name and time in
 * milliseconds. It runs on the named thread, which prints one line when it has finished.
 */
public class Peer {
    private static RedissonClient client;

    public static void main(String[] args) throws Exception {
        Config config = new Config();
        config.setNettyThreads(2);
        String address = "redis://" + args[1];
        if (args[0].equals("cluster")) {
            config.useClusterServers().addNodeAddress(address).setScanInterval(200)
                    .setMasterConnectionMinimumIdleSize(2);
        } else {
            config.useSingleServer().setAddress(address).setConnectionMinimumIdleSize(2);
        }
        client = Redisson.create(config);
        System.out.println("ready");
        Map<String, ExecutorService> threads = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] fields = line.split("\t");
            threads.computeIfAbsent(fields[0], name -> Executors.newSingleThreadExecutor()).execute(() -> {
                try {
                    System.out.println(run(fields[1], fields[2], fields[3], Long.parseLong(fields[4])));
                } catch (Exception error) {
                    System.out.println(error.toString().replace('\n', ' '));
                }
            });
        }
        System.exit(0);
    }

    private static String run(String operation, String kind, String name, long millis) throws Exception {
        if (kind.equals("semaphore")) {
            client.getSemaphore(name).trySetPermits(1);
            return client.getSemaphore(name).tryAcquire() ? "granted" : "refused";
        }
        RLock lock = lock(kind, name);
        switch (operation) {
            case "acquire":
                return (millis == 0 ? lock.tryLock() : lock.tryLock(millis, MILLISECONDS)) ? "granted" : "refused";
            case "release":
                lock.unlock();
                return "released";
            case "token":
                return String.valueOf(client.getFencedLock(name).getToken());
            default:
                throw new IllegalArgumentException(operation);
        }
    }

    private static RLock lock(String kind, String name) {
        switch (kind) {
            case "lock":
                return client.getLock(name);
            case "fair":
                return client.getFairLock(name);
            case "read":
                return client.getReadWriteLock(name).readLock();
            case "write":
                return client.getReadWriteLock(name).writeLock();
            case "spin":
                return client.getSpinLock(name);
            case "fenced":
                return client.getFencedLock(name);
            default:
                throw new IllegalArgumentException(kind);
        }
    }
}
