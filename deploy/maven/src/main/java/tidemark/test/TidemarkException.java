package tidemark.test;

/** A cluster did not start, or a command failed. The message includes what the program reported. */
public final class TidemarkException extends RuntimeException {
    private static final long serialVersionUID = 1;

    TidemarkException(String message) {
        super(message.stripTrailing());
    }

    TidemarkException(String message, Throwable cause) {
        super(message, cause);
    }

    /** Also restores the thread's interrupt status. */
    static TidemarkException interrupted(String action, InterruptedException cause) {
        Thread.currentThread().interrupt();
        return new TidemarkException(action + " was interrupted", cause);
    }
}
