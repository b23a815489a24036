import java.util.ArrayList;
import java.util.Scanner;
import java.util.concurrent.Executors;

/**
 * The worker process for Redisson and Curator. Like {@code ../src/worker.rs}, it reads workloads
 * from stdin and writes results to stdout, as JSON lines.
 */
final class Worker {
    public static void main(String[] args) {
        // Exit explicitly, because the libraries' threads would keep the JVM alive.
        try {
            serve(args[0], args[1], Integer.parseInt(args[2]) * 1000);
            System.exit(0);
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static void serve(String kind, String address, int ttlMillis) throws Exception {
        var clients = new ArrayList<Client>();
        clients.add(Client.connect(kind, address, ttlMillis));
        var threads = Executors.newCachedThreadPool();
        // An empty line signals readiness.
        System.out.println();
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            var line = lines.nextLine();
            if (FlashSale.isSchedule(line)) {
                var sale = new FlashSale(line);
                while (clients.size() < sale.clients()) {
                    clients.add(Client.connect(kind, address, ttlMillis));
                }
                System.out.println(sale.execute(clients.subList(0, sale.clients()), threads));
                continue;
            }

            var work = Work.parse(line);
            while (work.separateClients() && clients.size() < work.tasks()) {
                clients.add(Client.connect(kind, address, ttlMillis));
            }
            System.out.println(new Run(work).execute(clients, threads));
        }
    }
}
