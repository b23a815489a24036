import java.util.regex.Pattern;

/** A workload. {@code ../src/work.rs} describes the fields. */
record Work(
        int tasks,
        boolean contended,
        boolean separateClients,
        int first,
        double seconds,
        int cycles,
        double hold,
        boolean handover,
        boolean reportEvents) {

    /** Parses a JSON object of numbers and booleans, which is too simple to need a library. */
    static Work parse(String json) {
        return new Work(
                Integer.parseInt(field(json, "tasks")),
                Boolean.parseBoolean(field(json, "contended")),
                Boolean.parseBoolean(field(json, "separate_clients")),
                Integer.parseInt(field(json, "first")),
                Double.parseDouble(field(json, "seconds")),
                Integer.parseInt(field(json, "cycles")),
                Double.parseDouble(field(json, "hold")),
                Boolean.parseBoolean(field(json, "handover")),
                Boolean.parseBoolean(field(json, "report_events")));
    }

    static String field(String json, String name) {
        var matcher = Pattern.compile('"' + name + "\":\\s*([^,}\\s]+)").matcher(json);
        if (!matcher.find()) {
            throw new IllegalArgumentException("the workload has no field " + name);
        }
        return matcher.group(1);
    }

    String key(int task) {
        return contended ? "common" : "key:" + (first + task);
    }
}
