import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Kafka's Java producer or consumer on its default settings. clients.py describes the commands. */
public final class StockClient {
  private static final int VALUE_BYTES = 1024;
  private static final long STALL_NANOS = 30_000_000_000L;

  private interface Role {
    void execute(String[] command) throws Exception;
  }

  public static void main(String[] arguments) throws Exception {
    Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
    Role role = arguments[0].equals("producer") ? new Producer() : new Consumer();
    var input = new BufferedReader(new InputStreamReader(System.in));
    for (String line; (line = input.readLine()) != null; ) {
      role.execute(line.split(" "));
    }
    System.exit(0);
  }

  private static void fail(Throwable error) {
    System.err.println(error + (error.getCause() == null ? "" : ", caused by " + error.getCause()));
    Runtime.getRuntime().halt(1);
  }

  private static void writeTimes(long[] times, int count) throws IOException {
    var bytes = ByteBuffer.allocate(count * Long.BYTES).order(ByteOrder.nativeOrder());
    bytes.asLongBuffer().put(times, 0, count);
    System.out.write(bytes.array());
    System.out.flush();
  }

  private static final class Producer implements Role {
    private final SplittableRandom random = new SplittableRandom(1);
    private KafkaProducer<byte[], byte[]> producer;
    private String topic;
    private long[] sent;
    private long[] acknowledged;
    private int count;

    @Override
    public void execute(String[] command) throws IOException {
      switch (command[0]) {
        case "open" -> {
          Map<String, Object> settings = Map.of("bootstrap.servers", command[1], "linger.ms", command[3]);
          producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
          topic = command[2];
          System.out.println(0);
        }
        case "send" -> {
          send(
              Integer.parseInt(command[1]),
              Integer.parseInt(command[2]),
              Integer.parseInt(command[3]),
              Long.parseLong(command[4]),
              Integer.parseInt(command[5]));
          System.out.println(count);
        }
        case "flush" -> {
          producer.flush();
          System.out.println(0);
          writeTimes(sent, count);
          writeTimes(acknowledged, count);
        }
        case "close" -> {
          producer.close();
          System.out.println(0);
        }
        default -> throw new IllegalArgumentException("unknown command " + command[0]);
      }
    }

    private void send(int run, int limit, int rate, long until, int partitions) {
      sent = new long[limit];
      acknowledged = new long[limit];
      count = 0;
      // `send` copies the key and the value before it returns, so both can be reused.
      var key = ByteBuffer.allocate(Long.BYTES);
      var value = ByteBuffer.allocate(VALUE_BYTES);
      random.nextBytes(value.array());
      value.putInt(0, run);
      long started = System.nanoTime();
      for (long now; count < limit && (now = System.nanoTime()) < until; ) {
        if (rate > 0 && now < started + count * 1_000_000_000L / rate) {
          LockSupport.parkNanos(1_000_000);
          continue;
        }
        int sequence = count++;
        key.putLong(0, random.nextLong());
        value.putInt(Integer.BYTES, sequence);
        Integer partition = partitions == 0 ? null : sequence % partitions;
        sent[sequence] = now;
        producer.send(
            new ProducerRecord<>(topic, partition, key.array(), value.array()),
            (metadata, error) -> {
              if (error != null) {
                fail(error);
              }
              acknowledged[sequence] = System.nanoTime();
            });
      }
    }
  }

  private static final class Consumer implements Role {
    private KafkaConsumer<byte[], byte[]> consumer;
    private Thread poller;
    // Guarded by `this`.
    private int run = -1;
    private long[] received;
    private int distinct;
    private int duplicates;
    private long lastProgress;

    @Override
    public void execute(String[] command) throws IOException, InterruptedException {
      switch (command[0]) {
        case "open" -> {
          Map<String, Object> settings =
              Map.of("bootstrap.servers", command[1], "group.id", command[2], "auto.offset.reset", "earliest");
          consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
          consumer.subscribe(List.of(command[2]));
          poller = new Thread(this::poll, "poller");
          poller.start();
          System.out.println(0);
        }
        case "expect" -> expect(Integer.parseInt(command[1]), Integer.parseInt(command[2]));
        case "collect" -> collect(Integer.parseInt(command[1]));
        case "close" -> {
          consumer.wakeup();
          poller.join();
          System.out.println(0);
        }
        default -> throw new IllegalArgumentException("unknown command " + command[0]);
      }
    }

    private void poll() {
      try {
        while (true) {
          record(consumer.poll(Duration.ofSeconds(1)), System.nanoTime());
        }
      } catch (WakeupException closing) {
        consumer.close();
      }
    }

    private synchronized void record(ConsumerRecords<byte[], byte[]> records, long now) {
      for (var record : records) {
        var value = ByteBuffer.wrap(record.value());
        if (value.getInt(0) != run) {
          continue;
        }
        int sequence = value.getInt(Integer.BYTES);
        if (received[sequence] == 0) {
          received[sequence] = now;
          lastProgress = now;
          distinct++;
        } else {
          duplicates++;
        }
      }
      notifyAll();
    }

    private synchronized void expect(int nextRun, int limit) {
      run = nextRun;
      received = new long[limit];
      distinct = 0;
      duplicates = 0;
      System.out.println(0);
    }

    private synchronized void collect(int count) throws IOException, InterruptedException {
      lastProgress = System.nanoTime();
      while (distinct < count && System.nanoTime() - lastProgress < STALL_NANOS) {
        wait(1000);
      }
      System.out.println(duplicates);
      writeTimes(received, count);
    }
  }
}
