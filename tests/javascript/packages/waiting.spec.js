// For Jest and Vitest: waits with a cluster until the suite kills the runner.

test("waits", () => require("./waiting.cjs"));
