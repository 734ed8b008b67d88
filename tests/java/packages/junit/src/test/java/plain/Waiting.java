package plain;

import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import tidemark.test.TidemarkCluster;

/** Runs only by name, as a test or as a program. It waits with a cluster until the suite kills its JVM. */
class Waiting {
    @Test
    void asATest() throws Exception {
        main(new String[0]);
    }

    public static void main(String[] arguments) throws Exception {
        try (var cluster = TidemarkCluster.builder().nodes(3).topics("orders").start()) {
            cluster.pauseLeader("orders");
            Files.createFile(Path.of(System.getenv("READY_DIR"), String.valueOf(ProcessHandle.current().pid())));
            Thread.sleep(600_000);
            throw new AssertionError("the JVM was not killed");
        }
    }
}
