import java.io.OutputStream;
import java.io.PrintStream;
import java.util.List;
import java.util.Locale;
import java.util.stream.DoubleStream;
import org.springframework.kafka.test.EmbeddedKafkaBroker;
import org.springframework.kafka.test.EmbeddedKafkaKraftBroker;
import tidemark.test.TidemarkKafkaBroker;

/** Times the start of three nodes with one topic. The argument is the number of rounds after the first. See start.sh. */
final class Start {
    private static final PrintStream RESULTS = System.out;

    private Start() {}

    public static void main(String[] arguments) {
        // Embedded Kafka prints how it formats its directories, and leaves threads that would keep the JVM alive.
        System.setOut(new PrintStream(OutputStream.nullOutputStream()));
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        measure(Integer.parseInt(arguments[0]));
        System.exit(0);
    }

    private static void measure(int rounds) {
        if (rounds == 0) {
            RESULTS.printf(Locale.ROOT, "Tidemark with an empty cache of programs: %.3f s%n", tidemark());
            return;
        }
        print("first in the JVM", tidemark(), kafka());
        double[] tidemark = new double[rounds];
        double[] kafka = new double[rounds];
        for (int round = 0; round < rounds; round++) {
            tidemark[round] = tidemark();
            kafka[round] = kafka();
        }
        print("median of the next " + rounds, median(tidemark), median(kafka));
    }

    private static double tidemark() {
        return secondsToStart(new TidemarkKafkaBroker(3, 2, "orders"));
    }

    private static double kafka() {
        return secondsToStart(new EmbeddedKafkaKraftBroker(3, 2, "orders"));
    }

    private static double secondsToStart(EmbeddedKafkaBroker broker) {
        long began = System.nanoTime();
        broker.afterPropertiesSet();
        double seconds = (System.nanoTime() - began) / 1e9;
        broker.destroy();
        return seconds;
    }

    private static double median(double[] values) {
        List<Double> sorted = DoubleStream.of(values).sorted().boxed().toList();
        return (sorted.get((values.length - 1) / 2) + sorted.get(values.length / 2)) / 2;
    }

    private static void print(String label, double tidemark, double kafka) {
        RESULTS.printf(Locale.ROOT, "%s: Tidemark %.3f s, embedded Kafka %.3f s, ratio %.3f%n",
                label, tidemark, kafka, tidemark / kafka);
    }
}
