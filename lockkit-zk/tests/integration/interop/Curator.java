import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.recipes.locks.InterProcessReadWriteLock;
import org.apache.curator.retry.RetryOneTime;

/**
 * Drives Curator locks. Reads one command per line from standard input and prints one response.
 *
 * <p>Commands: "acquire KIND TIMEOUT_MS" and "release KIND", where KIND is mutex, read or write.
 */
class Curator {
    public static void main(String[] args) throws Exception {
        CuratorFramework client =
            CuratorFrameworkFactory.newClient(args[0], 10_000, 10_000, new RetryOneTime(100));
        client.start();
        InterProcessReadWriteLock readWrite = new InterProcessReadWriteLock(client, args[1]);
        Map<String, InterProcessMutex> locks = Map.of(
            "mutex", new InterProcessMutex(client, args[1]),
            "read", readWrite.readLock(),
            "write", readWrite.writeLock());
        System.out.println("ready");
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line = commands.readLine(); line != null; line = commands.readLine()) {
            String[] fields = line.split(" ");
            InterProcessMutex lock = locks.get(fields[1]);
            if (fields[0].equals("release")) {
                lock.release();
                System.out.println("released");
            } else {
                long timeout = Long.parseLong(fields[2]);
                boolean granted = lock.acquire(timeout, TimeUnit.MILLISECONDS);
                System.out.println(granted ? "granted" : "refused");
            }
        }
        System.exit(0);
    }
}
