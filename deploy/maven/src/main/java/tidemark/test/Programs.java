package tidemark.test;

import static java.nio.charset.StandardCharsets.US_ASCII;
import static java.nio.file.StandardOpenOption.CREATE;
import static java.nio.file.StandardOpenOption.WRITE;

import java.io.File;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.stream.Stream;

/** The directory with {@code tidemarkd} and {@code tidemark}. */
record Programs(Path directory) {
    static final String OWN_PROGRAMS =
            "set TIDEMARK_BINARIES or the system property tidemark.binaries to a directory with your own tidemarkd and tidemark";
    private static final List<String> NAMES = List.of("tidemarkd", "tidemark");

    /** Takes the directory that the user has named. Otherwise prefers this platform's jar to PATH. */
    static Programs find() {
        String chosen = System.getProperty("tidemark.binaries", variable("TIDEMARK_BINARIES"));
        if (!chosen.isEmpty()) {
            return in(chosen).orElseThrow(() -> new TidemarkException(
                    chosen + " lacks the program tidemarkd or tidemark: correct TIDEMARK_BINARIES or tidemark.binaries"));
        }
        String system = System.getProperty("os.name").toLowerCase(Locale.ROOT).replace(" ", "");
        String platform = system + "-" + System.getProperty("os.arch").replace("amd64", "x86_64");
        return fromJar("tidemark/programs/" + platform + "/")
                .or(() -> Stream.of(variable("PATH").split(File.pathSeparator)).flatMap(entry -> in(entry).stream()).findFirst())
                .orElseThrow(() -> new TidemarkException("neither the class path nor PATH has Tidemark's programs for " + platform
                        + ". Jars exist for linux-x86_64 and linux-aarch64. On another platform, " + OWN_PROGRAMS));
    }

    String broker() {
        return directory.resolve("tidemarkd").toString();
    }

    String cli() {
        return directory.resolve("tidemark").toString();
    }

    private static Optional<Programs> in(String directory) {
        // Unlike Path, File accepts any text, such as a quoted entry of PATH on Windows.
        boolean complete =
                NAMES.stream().map(name -> new File(directory, name)).allMatch(file -> file.isFile() && file.canExecute());
        return complete ? Optional.of(new Programs(Path.of(directory).toAbsolutePath())) : Optional.empty();
    }

    /** Extraction takes longer than the start of a cluster, so the programs stay in the user's cache, under their hash. */
    private static Optional<Programs> fromJar(String prefix) {
        try (InputStream hash = resource(prefix + "sha256")) {
            if (hash == null) {
                return Optional.empty();
            }
            Path directory = cache().resolve(new String(hash.readAllBytes(), US_ASCII).strip());
            if (in(directory.toString()).isEmpty()) {
                extract(prefix, directory);
            }
            return Optional.of(new Programs(directory));
        } catch (IOException error) {
            throw new TidemarkException("cannot extract Tidemark's programs into " + cache() + ": " + error
                    + "; set XDG_CACHE_HOME to a writable directory, or " + OWN_PROGRAMS, error);
        }
    }

    /** A program gets its name only when it is complete. The next extraction overwrites what a killed one has left. */
    private static void extract(String prefix, Path directory) throws IOException {
        Files.createDirectories(directory, PosixFilePermissions.asFileAttribute(PosixFilePermissions.fromString("rwx------")));
        // The file lock excludes only other processes. An interned string is one monitor for all class loaders of this one.
        synchronized (directory.toString().intern()) {
            try (FileChannel lock = FileChannel.open(directory.resolve("lock"), CREATE, WRITE)) {
                lock.lock();
                if (in(directory.toString()).isPresent()) {
                    return;
                }
                Path partial = directory.resolve("partial");
                for (String name : NAMES) {
                    try (InputStream program = resource(prefix + name);
                            FileOutputStream file = new FileOutputStream(partial.toFile())) {
                        program.transferTo(file);
                        file.getFD().sync();
                    }
                    Files.setPosixFilePermissions(partial, PosixFilePermissions.fromString("rwx------"));
                    Files.move(partial, directory.resolve(name), StandardCopyOption.ATOMIC_MOVE);
                }
            }
        }
    }

    private static Path cache() {
        // In a container whose user has no name, `user.home` is "?".
        Stream<Path> candidates = Stream.of(
                Path.of(variable("XDG_CACHE_HOME")),
                Path.of(variable("HOME"), ".cache"),
                Path.of(System.getProperty("user.home"), ".cache"));
        Path base = candidates.filter(Path::isAbsolute).findFirst().orElseThrow(() ->
                new TidemarkException("there is no home directory for the cache; set XDG_CACHE_HOME to a writable directory"));
        return base.resolve("tidemark/programs");
    }

    private static InputStream resource(String name) {
        return Programs.class.getClassLoader().getResourceAsStream(name);
    }

    private static String variable(String name) {
        return System.getenv().getOrDefault(name, "");
    }
}
