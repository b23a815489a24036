import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;

/** One execution of a workload, with a thread per task. */
final class Run {
    private final Work work;
    private final long start = System.nanoTime();
    private final AtomicInteger failed = new AtomicInteger();
    private final AtomicInteger lost = new AtomicInteger();

    // The monitor of this object guards the fields below.
    private final Set<String> heldKeys = new HashSet<>();
    private final List<Long> waits = new ArrayList<>();
    private int overlaps;
    // The latest holder and release time, for the hand-over workload.
    private int holder = -1;
    private Long releasedAt;

    Run(Work work) {
        this.work = work;
    }

    /** Runs all tasks, and returns the sample as JSON. */
    String execute(List<Client> clients, ExecutorService threads) throws Exception {
        var tasks = new ArrayList<Callable<Integer>>();
        for (int index = 0; index < work.tasks(); index++) {
            int task = index;
            tasks.add(() -> runTask(task, clients.get(work.separateClients() ? task : 0)));
        }
        var results = threads.invokeAll(tasks);
        double seconds = elapsedSeconds();
        var shares = new int[work.tasks()];
        for (int task = 0; task < shares.length; task++) {
            shares[task] = results.get(task).get();
        }
        var json = """
                {"cycles":%s,"shares":%s,"failed":%s,"lost":%s,"seconds":%s,"waits":%s,\
                "overlaps":%s,"disorders":0}""";
        int cycles = Arrays.stream(shares).sum();
        return json.formatted(cycles, Arrays.toString(shares), failed, lost, seconds, waits, overlaps);
    }

    /** Returns the number of grants. */
    private int runTask(int task, Client client) throws Exception {
        String key = work.key(task);
        int cycles = 0;
        while (work.cycles() > 0 ? cycles < work.cycles() : elapsedSeconds() < work.seconds()) {
            if (work.handover()) {
                awaitOtherHolder(task);
            }
            long since = System.nanoTime();
            AutoCloseable guard;
            while ((guard = client.acquire(key)) == null) {
                failed.incrementAndGet();
            }
            enter(task, key, since, System.nanoTime());
            hold();
            leave(key);
            try {
                guard.close();
            } catch (Exception error) {
                lost.incrementAndGet();
            }
            cycles++;
        }
        return cycles;
    }

    private double elapsedSeconds() {
        return (System.nanoTime() - start) / 1e9;
    }

    private synchronized void awaitOtherHolder(int task) throws InterruptedException {
        while (holder == task) {
            wait();
        }
    }

    /** Records a grant at {@code now} for an acquire that started at {@code since}. */
    private synchronized void enter(int task, String key, long since, long now) {
        if (!heldKeys.add(key)) {
            overlaps++;
        }
        if (!work.handover()) {
            waits.add((now - since) / 1000);
            return;
        }
        if (releasedAt != null) {
            waits.add(Math.max(0, now - releasedAt) / 1000);
        }
        holder = task;
        notifyAll();
    }

    private void hold() {
        reportEvent();
        if (work.hold() > 0) {
            long jitter = ThreadLocalRandom.current().nextLong(1_000_000);
            sleepUntil(System.nanoTime() + (long) (work.hold() * 1e9) + jitter);
        }
        reportEvent();
    }

    /** Unlike {@code Thread.sleep}, this does not round to whole milliseconds. */
    static void sleepUntil(long nanoTime) {
        for (long left; (left = nanoTime - System.nanoTime()) > 0; ) {
            LockSupport.parkNanos(left);
        }
    }

    private synchronized void leave(String key) {
        heldKeys.remove(key);
        releasedAt = System.nanoTime();
    }

    private void reportEvent() {
        if (work.reportEvents()) {
            var now = Instant.now();
            double at = now.getEpochSecond() + now.getNano() / 1e9;
            System.out.println("{\"at\":" + at + ",\"fence\":null}");
        }
    }
}
