package tidemark;

import java.io.PrintStream;
import java.time.Duration;
import java.util.UUID;
import java.util.regex.Pattern;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.Joined;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.processor.api.FixedKeyProcessor;
import org.apache.kafka.streams.processor.api.FixedKeyProcessorContext;
import org.apache.kafka.streams.processor.api.FixedKeyRecord;
import org.apache.kafka.streams.state.Stores;

/**
 * The topology of tests/python/streams. It repartitions orders ({@code CUSTOMER AMOUNT}) by customer, joins them with the
 * customers' regions, and keeps a count and a sum for each customer.
 *
 * <p>The variant {@code windowed} has one more store, {@code pattern} subscribes to a regular expression, {@code direct} joins
 * without repartitioning, and {@code failing} throws on the first order.
 */
record Orders(String prefix, String variant, PrintStream trace) {
    static final String TOTALS = "totals";
    private static final Duration WINDOW = Duration.ofHours(1);

    StreamsBuilder builder() {
        var builder = new StreamsBuilder();
        KStream<String, String> orders = variant.equals("pattern")
                ? builder.stream(Pattern.compile(prefix + "\\.ord.*"))
                : builder.stream(prefix + ".orders");
        var customers = builder.table(prefix + ".customers", Materialized.<String, String>as(Stores.inMemoryKeyValueStore("regions")));
        orders = orders.processValues(() -> new Tracer()).mapValues((id, order) -> order + " " + id);
        if (!variant.equals("direct")) {
            orders = orders.selectKey((id, order) -> order.split(" ")[0]);
        }
        var joined = orders.join(customers, (order, region) -> order + " " + region, Joined.as("by-customer"))
                .processValues(() -> new Tracer());
        joined.to(prefix + ".joined");
        var grouped = joined.groupByKey(Grouped.with(Serdes.String(), Serdes.String()));
        grouped.aggregate(() -> "0 0", Orders::add, Materialized.as(Stores.inMemoryKeyValueStore(TOTALS)))
                .toStream()
                .to(prefix + ".totals");
        if (variant.equals("windowed")) {
            grouped.windowedBy(TimeWindows.ofSizeWithNoGrace(WINDOW))
                    .count(Materialized.as(Stores.inMemoryWindowStore("hourly", WINDOW, WINDOW, false)));
        }
        return builder;
    }

    private static String add(String customer, String order, String total) {
        var numbers = total.split(" ");
        return (Long.parseLong(numbers[0]) + 1) + " " + (Long.parseLong(numbers[1]) + Long.parseLong(order.split(" ")[1]));
    }

    /** Writes {@code TASK OWNER NANOSECONDS} for each record. The owner is new each time that a thread gets the task. */
    private final class Tracer implements FixedKeyProcessor<String, String, String> {
        private FixedKeyProcessorContext<String, String> context;
        private String owner;

        @Override
        public void init(FixedKeyProcessorContext<String, String> context) {
            this.context = context;
            owner = Thread.currentThread().getName() + "/" + UUID.randomUUID();
        }

        @Override
        public void process(FixedKeyRecord<String, String> record) {
            if (variant.equals("failing")) {
                throw new ArithmeticException("this variant fails on every order");
            }
            // On Linux all processes share this clock.
            trace.println(context.taskId() + " " + owner + " " + System.nanoTime());
            context.forward(record);
        }
    }
}
