// Packages that `.ci/lint` does not install, or that have no types.
declare module "@bufbuild/*";
declare module "@confluentinc/*";
declare module "@eslint/js";
declare module "@kafkajs/*";

// The globals of Jest and Vitest.
declare const expect: any, jest: any, test: any, vi: any;

// What mdBook's pages define.
declare const elasticlunr: any;
declare var search: { doc_urls: string[] };
