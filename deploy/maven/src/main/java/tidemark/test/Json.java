package tidemark.test;

import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** Reads the compact JSON that {@code tidemarkd --dev} prints. A library could clash with the user's version of it. */
final class Json {
    private final String text;
    private int position;

    private Json(String text) {
        this.text = text;
    }

    /** The values are maps, lists, strings, doubles, booleans and null. */
    static Map<?, ?> parseObject(String line) {
        try {
            return (Map<?, ?>) new Json(line).value();
        } catch (IllegalArgumentException | IndexOutOfBoundsException | ClassCastException error) {
            throw new TidemarkException("tidemarkd printed a line that is not a JSON object: " + line, error);
        }
    }

    private Object value() {
        if (skip("{")) {
            Map<Object, Object> fields = new LinkedHashMap<>();
            while (!skip("}")) {
                Object name = value();
                skip(":");
                fields.put(name, value());
                skip(",");
            }
            return fields;
        }
        if (skip("[")) {
            List<Object> items = new ArrayList<>();
            while (!skip("]")) {
                items.add(value());
                skip(",");
            }
            return items;
        }
        return skip("\"") ? restOfString() : literal();
    }

    private Object literal() {
        int start = position;
        while (",]}".indexOf(text.charAt(position)) < 0) {
            position++;
        }
        String word = text.substring(start, position);
        return switch (word) {
            case "null" -> null;
            case "true", "false" -> Boolean.valueOf(word);
            default -> Double.valueOf(word);
        };
    }

    private String restOfString() {
        StringBuilder string = new StringBuilder();
        while (!skip("\"")) {
            if (skip("\\u")) {
                string.append((char) Integer.parseInt(text, position, position + 4, 16));
                position += 4;
            } else if (skip("\\")) {
                string.append("\"\\/\b\f\n\r\t".charAt("\"\\/bfnrt".indexOf(text.charAt(position++))));
            } else {
                string.append(text.charAt(position++));
            }
        }
        return string.toString();
    }

    private boolean skip(String token) {
        boolean found = text.startsWith(token, position);
        if (found) {
            position += token.length();
        }
        return found;
    }
}
