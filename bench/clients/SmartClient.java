import bftsmart.communication.client.ReplyListener;
import bftsmart.tom.AsynchServiceProxy;
import bftsmart.tom.RequestContext;
import bftsmart.tom.core.messages.TOMMessage;
import bftsmart.tom.core.messages.TOMMessageType;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.BitSet;
import java.util.List;
import java.util.Locale;
import java.util.Scanner;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.LongStream;

/**
 * A BFT-SMaRt client that runs the loads that bench/plain.py asks for. It times each ordered
 * request until the library's quorum of replicas has answered.
 *
 * <p>The library lets a client send only when its previous request is written. One client thus
 * cannot keep 64 requests outstanding, so several share them, each on its own thread.
 */
public final class SmartClient {
    private static final int FIRST_ID = 1001;
    private static final int CLIENTS = 8;
    private static final int PATIENCE_S = 60;

    private final AsynchServiceProxy proxy;
    private final BlockingQueue<Request> answered = new LinkedBlockingQueue<>();

    /** Collects the replies to one request. The library calls it under a lock. */
    private final class Request implements ReplyListener {
        final long sent = System.nanoTime();
        final BitSet replicas = new BitSet();
        int id;
        long latency;

        @Override
        public void reset() {
            replicas.clear();
        }

        @Override
        public void replyReceived(RequestContext context, TOMMessage reply) {
            if (latency != 0 || reply.getContent().length != 0) {
                return;
            }
            replicas.set(reply.getSender());
            if (replicas.cardinality() >= proxy.getReplyQuorum()) {
                latency = System.nanoTime() - sent;
                answered.add(this);
            }
        }
    }

    private SmartClient(int id) {
        proxy = new AsynchServiceProxy(id);
    }

    public static void main(String[] words) {
        try {
            SmartClient[] clients = new SmartClient[CLIENTS];
            Arrays.setAll(clients, number -> new SmartClient(FIRST_ID + number));
            System.out.println("ready");
            for (Scanner loads = new Scanner(System.in); loads.hasNextInt(); ) {
                measure(clients, loads.nextInt(), loads.nextInt(), loads.nextInt());
            }
        } catch (Throwable problem) {
            problem.printStackTrace();
            System.exit(1);
        }
        // The library's threads would keep the JVM up.
        System.exit(0);
    }

    private static void measure(SmartClient[] clients, int bytes, int outstanding, int timeMs)
            throws Exception {
        byte[] payload = new byte[bytes];
        Arrays.fill(payload, (byte) 'v');
        long cpu = cpuNanos(), start = System.nanoTime(), end = start + timeMs * 1_000_000L;
        List<FutureTask<LongStream>> tasks = new ArrayList<>();
        int used = Math.min(clients.length, outstanding);
        for (int number = 0; number < used; number++) {
            SmartClient client = clients[number];
            int share = (outstanding + number) / used;
            tasks.add(new FutureTask<>(() -> client.repeat(payload, share, end)));
            new Thread(tasks.get(number)).start();
        }
        LongStream latencies = LongStream.empty();
        for (FutureTask<LongStream> task : tasks) {
            latencies = LongStream.concat(latencies, task.get());
        }
        double seconds = (System.nanoTime() - start) / 1e9, cpuMicros = (cpuNanos() - cpu) / 1e3;
        long[] sorted = latencies.sorted().toArray();
        System.out.println(String.format(Locale.ROOT,
                "{\"operations\": %d, \"p50_us\": %f, \"p99_us\": %f, \"max_us\": %f, "
                        + "\"per_s\": %f, \"client_cpu_us\": %f}",
                sorted.length, micros(sorted, 50), micros(sorted, 99), micros(sorted, 100),
                sorted.length / seconds, cpuMicros / sorted.length));
    }

    /** Keeps requests outstanding until the end, and returns their latencies. */
    private LongStream repeat(byte[] payload, int outstanding, long end) throws Exception {
        LongStream.Builder latencies = LongStream.builder();
        int open = 0;
        for (; open < outstanding; open++) {
            send(payload);
        }
        while (open > 0) {
            Request request = answered.poll(PATIENCE_S, TimeUnit.SECONDS);
            if (request == null) {
                throw new IllegalStateException("a request was not answered");
            }
            // The library's table of requests has no lock, so only this thread changes it.
            proxy.cleanAsynchRequest(request.id);
            latencies.add(request.latency);
            if (System.nanoTime() - end < 0) {
                send(payload);
            } else {
                open--;
            }
        }
        return latencies.build();
    }

    private void send(byte[] payload) {
        Request request = new Request();
        request.id = proxy.invokeAsynchRequest(payload, request, TOMMessageType.ORDERED_REQUEST);
    }

    private static double micros(long[] sorted, long percent) {
        return sorted[(int) ((sorted.length * percent + 99) / 100) - 1] / 1e3;
    }

    private static long cpuNanos() {
        return ProcessHandle.current().info().totalCpuDuration().orElseThrow().toNanos();
    }
}
