package plain;

import static org.junit.jupiter.api.Assertions.fail;

import org.junit.jupiter.api.Test;
import tidemark.test.EmbeddedTidemark;

/** Runs only by name. The suite looks for the cluster's logs in its report. */
@EmbeddedTidemark(settings = "log_level=info", brokerProperties = "log.dir=/nowhere")
class Failing {
    @Test
    void onPurpose() {
        fail("on purpose");
    }
}
