import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.util.Arrays;
import java.util.Date;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.flink.formats.common.TimestampFormat;
import org.apache.flink.formats.json.JsonParserRowDataDeserializationSchema;
import org.apache.flink.table.data.conversion.DataStructureConverters;
import org.apache.flink.table.runtime.typeutils.InternalTypeInfo;
import org.apache.flink.table.types.logical.RowType;
import org.apache.flink.table.types.logical.utils.LogicalTypeParser;
import org.apache.flink.table.types.utils.TypeConversions;
import org.apache.flink.types.Row;
import org.apache.kafka.connect.data.ConnectSchema;
import org.apache.kafka.connect.data.Struct;
import org.apache.kafka.connect.json.JsonConverter;

/**
 * Decodes each line of its input, and prints the fields of the result on one line, separated by tabs. The arguments are
 * `connect`, `schemaless`, or `flink` and a row type.
 */
public class Decode {
    interface Decoder {
        Object decode(byte[] message) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        var decoder = arguments[0].equals("flink") ? flink(arguments[1]) : connect(arguments[0].equals("connect"));
        var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        var output = new PrintStream(System.out, true, UTF_8);
        for (String line; (line = input.readLine()) != null; ) {
            output.println(join(members(decoder.decode(line.getBytes(UTF_8))), "\t"));
        }
    }

    /** The format `json`, which `upsert-kafka` uses for keys and values. */
    static Decoder flink(String declaration) throws Exception {
        var loader = Decode.class.getClassLoader();
        var type = (RowType) LogicalTypeParser.parse(declaration, loader);
        var info = InternalTypeInfo.of(type);
        var schema = new JsonParserRowDataDeserializationSchema(type, info, false, false, TimestampFormat.ISO_8601);
        schema.open(null);

        var converter = DataStructureConverters.getConverter(TypeConversions.fromLogicalToDataType(type));
        converter.open(loader);
        return message -> converter.toExternal(schema.deserialize(message));
    }

    static Decoder connect(boolean hasSchemas) {
        var converter = new JsonConverter();
        converter.configure(Map.of("schemas.enable", hasSchemas), false);
        return message -> {
            var decoded = converter.toConnectData("topic", message);
            if (hasSchemas) {
                ConnectSchema.validateValue(decoded.schema(), decoded.value());
            }
            return decoded.value();
        };
    }

    /** Null unless the value is made of others. */
    static List<?> members(Object value) {
        if (value instanceof Row row) {
            return row.getFieldNames(true).stream().map(row::getField).toList();
        } else if (value instanceof Struct struct) {
            return struct.schema().fields().stream().map(struct::get).toList();
        } else if (value instanceof Map<?, ?> map) {
            var pairs = map.entrySet().stream().map(pair -> show(pair.getKey()) + "=" + show(pair.getValue()));
            return pairs.sorted().toList();
        } else if (value instanceof Object[] array) {
            return Arrays.asList(array);
        }
        return value instanceof List<?> list ? list : null;
    }

    static String show(Object value) {
        if (value instanceof byte[] bytes) {
            return "0x" + HexFormat.of().formatHex(bytes);
        } else if (value instanceof Date date) {
            return date.toInstant().toString();
        }
        var members = members(value);
        return members == null ? String.valueOf(value) : "[" + join(members, " ") + "]";
    }

    static String join(List<?> values, String separator) {
        return values.stream().map(Decode::show).collect(Collectors.joining(separator));
    }
}
