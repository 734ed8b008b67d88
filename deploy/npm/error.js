// The package's error.
"use strict";

class TidemarkError extends Error {
  name = "TidemarkError";
}

module.exports = { TidemarkError };
