// `.ci/lint` type-checks this file, which compares the npm package's code with its declarations.

/** @type {typeof import("../../deploy/npm/types.js")} */
module.exports = require("../../deploy/npm/index.js");
