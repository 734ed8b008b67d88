package shop;

import static org.junit.jupiter.api.Assertions.fail;

import org.junit.jupiter.api.Test;
import org.springframework.test.context.junit.jupiter.SpringJUnitConfig;
import tidemark.test.EmbeddedTidemark;

/** Runs only by name. The suite looks for the cluster's logs in its report. */
@SpringJUnitConfig(DirtiedTest.Empty.class)
@EmbeddedTidemark(settings = "log_level=info", brokerProperties = "log.dir=/nowhere")
class Failing {
    @Test
    void onPurpose() {
        fail("on purpose");
    }
}
