package tidemark.test;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.Reader;

/** Collects what a process writes, so that a full pipe never blocks it. Unlike a file, memory cannot be left behind. */
final class Output {
    /** A child of the process could keep the pipe open. */
    private static final long END_TIMEOUT_MS = 10_000;

    private final StringBuffer text = new StringBuffer();
    private final Thread reader;

    /** Beyond {@code limit} characters, it drops the older half. */
    Output(InputStream stream, int limit) {
        reader = inBackground(() -> {
            try (Reader characters = new InputStreamReader(stream, UTF_8)) {
                char[] buffer = new char[8192];
                for (int count = characters.read(buffer); count >= 0; count = characters.read(buffer)) {
                    if (text.append(buffer, 0, count).length() > limit) {
                        text.replace(0, limit / 2, "[earlier output was dropped]");
                    }
                }
            } catch (IOException error) {
                text.append("[cannot read further: " + error + "]");
            }
        });
    }

    /** The thread does not keep the JVM alive. */
    static Thread inBackground(Runnable work) {
        Thread thread = new Thread(work, "tidemark-pipe");
        thread.setDaemon(true);
        thread.start();
        return thread;
    }

    String soFar() {
        return text.toString();
    }

    /** For a process that has exited. */
    String complete() throws InterruptedException {
        reader.join(END_TIMEOUT_MS);
        return soFar();
    }
}
