package tidemark.test;

import org.springframework.context.ApplicationContext;
import org.springframework.test.context.TestContext;
import org.springframework.test.context.TestExecutionListener;

/** Prints the logs of the context's cluster after a test has failed. Spring finds it through {@code spring.factories}. */
final class SpringFailureListener implements TestExecutionListener {
    @Override
    public void afterTestMethod(TestContext test) {
        if (test.getTestException() == null || !test.hasApplicationContext()) {
            return;
        }
        ApplicationContext context = test.getApplicationContext();
        if (context.containsBean(SpringCustomizerFactory.CLUSTER_BEAN)
                && context.getBean(SpringCustomizerFactory.CLUSTER_BEAN) instanceof TidemarkCluster cluster) {
            cluster.printLogs(test.getTestMethod().getName());
        }
    }
}
