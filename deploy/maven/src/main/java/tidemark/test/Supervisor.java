package tidemark.test;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.NANOSECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;

/**
 * The process {@code tidemarkd --dev}, which supervises the nodes, and its line protocol. Any thread may use it.
 * It needs no shutdown hook: the process cleans up when its input closes, however the JVM ends.
 */
final class Supervisor {
    private static final int STOP_TIMEOUT_S = 10;
    private static final int LOG_CHARACTERS_MAX = 16 << 20;
    /** The exit codes of {@code setsid} if it cannot run the program. */
    private static final List<Integer> NOT_EXECUTED = List.of(126, 127);
    private static final String CANNOT_RUN = "The packaged programs need Linux with glibc, and a cache (XDG_CACHE_HOME) "
            + "from which programs may run. Otherwise " + Programs.OWN_PROGRAMS;

    private final Process process;
    private final Duration timeout;
    private final Output log;
    /** An empty element follows the last line. */
    private final BlockingQueue<Optional<String>> lines = new LinkedBlockingQueue<>();
    private final AtomicBoolean stopped = new AtomicBoolean();
    private volatile Map<?, ?> state = Map.of();
    /** The first line comes without a request. */
    private int unanswered = 1;

    /** Returns when the cluster is ready. */
    Supervisor(List<String> command, Duration timeout) {
        this.timeout = timeout;
        // In its own session, it outlives a signal to our process group, and can clean up.
        // Java cannot create one, and macOS has no setsid.
        Stream<String> session = Stream.of("/usr/bin/setsid", "/bin/setsid").filter(path -> new File(path).canExecute()).limit(1);
        try {
            process = new ProcessBuilder(Stream.concat(session, command.stream()).toList()).start();
        } catch (IOException error) {
            throw new TidemarkException(error.getMessage() + ". " + CANNOT_RUN, error);
        }
        log = new Output(process.getErrorStream(), LOG_CHARACTERS_MAX);
        Output.inBackground(this::readLines);
        try {
            awaitResponse("the start");
        } catch (TidemarkException error) {
            end();
            throw error;
        }
    }

    Map<?, ?> state() {
        return state;
    }

    String logs() {
        return log.soFar();
    }

    boolean isStopped() {
        return stopped.get();
    }

    synchronized Map<?, ?> request(String line) {
        if (isStopped()) {
            throw new TidemarkException("the cluster is stopped");
        }
        try {
            process.getOutputStream().write((line + "\n").getBytes(UTF_8));
            process.getOutputStream().flush();
        } catch (IOException exited) {
            // The end of its output reports that, with the exit code.
        }
        unanswered++;
        return awaitResponse("`" + line + "`");
    }

    void stop() {
        if (!stopped.getAndSet(true) && !end()) {
            throw new TidemarkException("tidemarkd did not stop cleanly\n" + logs());
        }
    }

    /** Returns whether the process has exited with 0. */
    private boolean end() {
        // A test that has timed out is interrupted, and its cluster must still be deleted.
        boolean interrupted = Thread.interrupted();
        try {
            process.getOutputStream().close();
            boolean clean = process.waitFor(STOP_TIMEOUT_S, SECONDS) && process.exitValue() == 0;
            // If it is still there, the nodes now clean up by themselves.
            process.toHandle().destroyForcibly();
            log.complete();
            return clean;
        } catch (IOException exited) {
            return false;
        } catch (InterruptedException error) {
            throw TidemarkException.interrupted("the stop", error);
        } finally {
            if (interrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }

    private void readLines() {
        try (BufferedReader output = process.inputReader(UTF_8)) {
            for (String line = output.readLine(); line != null; line = output.readLine()) {
                lines.add(Optional.of(line));
            }
        } catch (IOException closed) {
            // This is an end like any other.
        }
        lines.add(Optional.empty());
    }

    /** Responses come in order, so those to interrupted or timed-out requests come first. */
    private Map<?, ?> awaitResponse(String action) {
        long began = System.nanoTime();
        Map<?, ?> response;
        do {
            String line = nextLine(action, NANOSECONDS.convert(timeout) - (System.nanoTime() - began));
            unanswered--;
            response = Json.parseObject(line);
            if (!response.containsKey("error")) {
                state = response;
            }
        } while (unanswered > 0);
        if (response.containsKey("error")) {
            throw new TidemarkException(action + " failed: " + response.get("error"));
        }
        return response;
    }

    private String nextLine(String action, long remainingNanos) {
        try {
            Optional<String> line = lines.poll(remainingNanos, NANOSECONDS);
            if (line == null) {
                throw new TidemarkException(tookTooLong(action, timeout) + "\n" + logs());
            }
            if (line.isPresent()) {
                return line.get();
            }
            // Later requests must see the end too.
            lines.add(line);
            int code = process.waitFor();
            String advice = NOT_EXECUTED.contains(code) ? CANNOT_RUN : "";
            throw new TidemarkException(action + " failed: tidemarkd exited with code " + code + "\n" + log.complete() + advice);
        } catch (InterruptedException error) {
            throw TidemarkException.interrupted(action, error);
        }
    }

    static String tookTooLong(String action, Duration timeout) {
        return action + " took more than " + timeout.toMillis() + " ms; set a larger `timeout` or `adminTimeout` to wait longer";
    }
}
