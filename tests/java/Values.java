// The Java recipe reads and stores a value unchanged, or refuses it. tests/python/stock_queries.py runs this.

import io.grpc.Channel;
import io.grpc.StatusRuntimeException;
import java.io.File;
import java.time.*;
import java.util.*;
import tools.jackson.core.JacksonException;

public class Values {
    record Person(int k, String fullName) {}
    record Misspelled(int k, String fulName) {}
    record Key(int k) {}
    static class Hidden { private int k; }

    static Channel channel;

    static void write(String column, Object value) {
        Main.query(channel, "UPDATE app.kinds SET " + column + " = ? WHERE k = 2", List.of(value), "");
    }

    static <T> T select(String columns, Class<T[]> type) {
        var page = Main.query(channel, "SELECT " + columns + " FROM app.kinds WHERE k = 2", List.of(), "");
        return Main.JSON.readValue(page.getRows(), type)[0];
    }

    static <T> T read(String column, Class<T> type) {
        return Main.JSON.convertValue(select(column + " AS v", Map[].class).get("v"), type);
    }

    static void expect(Object expected, Object found) {
        if (!Objects.deepEquals(expected, found)) throw new AssertionError("expected " + expected + ", found " + found);
    }

    static void roundTrip(String column, Object... values) {
        for (var value : values) {
            write(column, value);
            expect(value, read(column, value.getClass()));
        }
    }

    static void refused(String what, Class<? extends RuntimeException> type, Runnable action) {
        try {
            action.run();
        } catch (RuntimeException error) {
            if (type.isInstance(error)) return;
            throw error;
        }
        throw new AssertionError(what + " was accepted");
    }

    public static void main(String[] arguments) throws Exception {
        channel = Main.connect(new File(System.getenv("TREFOIL_TLS_DIR")), System.getenv("TREFOIL_ENDPOINT"));

        var person = new Person(2, "Ada é😀");
        Main.query(channel, "INSERT INTO app.kinds (k, fullName) VALUES (?, ?)", person, "");
        expect(person, select("k, fullName", Person[].class));
        refused("a misspelled field", JacksonException.class, () -> select("k, fullName", Misspelled[].class));
        refused("a field without a column", JacksonException.class, () -> select("k", Person[].class));
        refused("a column without a field", JacksonException.class, () -> select("k, fullName", Key[].class));
        refused("an object without getters", JacksonException.class, () -> write("moments", new Hidden()));
        refused("half a surrogate pair", StatusRuntimeException.class, () -> write("fullName", "\ud800"));

        roundTrip("span", Duration.ZERO, Duration.ofMinutes(90), Duration.ofDays(400).plusNanos(1));
        roundTrip("span", Duration.ofMillis(-500), Duration.ofSeconds(-3_661, -5), Duration.ofNanos(Long.MAX_VALUE));
        roundTrip("span", Period.ZERO, Period.of(-1, -2, -3), Period.ofDays(1));
        refused("a day as 24 hours", JacksonException.class, () -> read("span", Duration.class));

        roundTrip("day", LocalDate.of(10_000, 1, 1), LocalDate.of(-1, 12, 31));
        roundTrip("at", Instant.parse("+10000-01-01T00:00:00Z"), Instant.parse("-0001-01-01T12:00:00.001Z"));
        refused("a time without a zone", StatusRuntimeException.class, () -> write("at", LocalDateTime.now()));
        refused("a timestamp as a date", JacksonException.class, () -> read("at", LocalDate.class));

        roundTrip("bytes", (Object) Base64.getDecoder().decode("0xcafe01"));
        roundTrip("n", Long.MIN_VALUE);
        refused("a bigint as an int", JacksonException.class, () -> read("n", Integer.class));
        roundTrip("real", Double.NaN, -0.0, 1e300, 1.5);
        refused("a fraction as an int", JacksonException.class, () -> read("real", Integer.class));
    }
}
