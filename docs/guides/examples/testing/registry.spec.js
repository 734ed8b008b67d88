const { start } = require("tidemark");

let cluster;
beforeAll(async () => {
  cluster = await start();
});
afterAll(() => cluster.stop());

test("the registry is empty", async () => {
  const response = await fetch(`${cluster.schemaRegistryUrl}/subjects`);
  expect(await response.json()).toEqual([]);
});
