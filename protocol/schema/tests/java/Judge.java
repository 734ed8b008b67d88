import java.io.PrintWriter;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Reads lines of a reader's and a writer's schema, and writes the verdict and both schemas as Avro prints them. Tabs separate them. */
public class Judge {
  public static void main(String[] paths) throws Exception {
    try (var output = new PrintWriter(Files.newBufferedWriter(Path.of(paths[1])))) {
      for (String line : Files.readAllLines(Path.of(paths[0]))) {
        String[] texts = line.split("\t");
        Schema reader = new Schema.Parser().setValidateDefaults(false).parse(texts[0]);
        Schema writer = new Schema.Parser().setValidateDefaults(false).parse(texts[1]);
        output.println(verdict(reader, writer) + "\t" + reader + "\t" + writer);
      }
    }
  }

  private static String verdict(Schema reader, Schema writer) {
    try {
      return SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name();
    } catch (RuntimeException error) {
      // Avro throws when a field's name and aliases match several of the writer's fields.
      if (error.getMessage().contains("matches multiple fields")) {
        return "NONE";
      }
      throw error;
    }
  }
}
