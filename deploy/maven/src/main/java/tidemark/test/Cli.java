package tidemark.test;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.NANOSECONDS;

import java.io.IOException;
import java.io.OutputStream;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;

/** Runs the program {@code tidemark}, with the variables that select one cluster. */
record Cli(String program, Map<String, String> variables, Duration timeout) {
    /** Returns the standard output of a command that must succeed. */
    String run(List<String> arguments, String input) {
        String shown = "`tidemark " + String.join(" ", arguments) + "`";
        Process process = start(arguments);
        try {
            Output output = new Output(process.getInputStream(), Integer.MAX_VALUE);
            Output errors = new Output(process.getErrorStream(), Integer.MAX_VALUE);
            Output.inBackground(() -> write(input, process));
            if (!process.waitFor(NANOSECONDS.convert(timeout), NANOSECONDS)) {
                throw new TidemarkException(Supervisor.tookTooLong(shown, timeout) + "\n" + errors.soFar());
            }
            if (process.exitValue() != 0) {
                throw new TidemarkException(
                        shown + " exited with code " + process.exitValue() + "\n" + errors.complete() + output.complete());
            }
            return output.complete();
        } catch (InterruptedException error) {
            throw TidemarkException.interrupted(shown, error);
        } finally {
            process.toHandle().destroyForcibly();
        }
    }

    private Process start(List<String> arguments) {
        ProcessBuilder builder = new ProcessBuilder(Stream.concat(Stream.of(program), arguments.stream()).toList());
        // The developer's own variables may name another cluster or user.
        builder.environment().keySet().removeIf(name -> name.startsWith("TIDEMARK_"));
        builder.environment().putAll(variables);
        try {
            return builder.start();
        } catch (IOException error) {
            throw new TidemarkException(error.getMessage(), error);
        }
    }

    private static void write(String input, Process process) {
        try (OutputStream stream = process.getOutputStream()) {
            stream.write(input.getBytes(UTF_8));
        } catch (IOException unread) {
            // A command need not read its input. Its exit code says whether it has failed.
        }
    }
}
