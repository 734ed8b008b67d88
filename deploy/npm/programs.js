// Finds `tidemarkd` and `tidemark`.
"use strict";

const fs = require("node:fs");
const path = require("node:path");
const { TidemarkError } = require("./error.js");

/**
 * Looks in TIDEMARK_BINARIES if that is set. Otherwise prefers the package's program to one on PATH.
 * @param {string} name
 */
function findProgram(name) {
  const { TIDEMARK_BINARIES: chosen, PATH = "" } = process.env;
  const directories = chosen ? [chosen] : [path.join(__dirname, "bin"), ...PATH.split(path.delimiter)];
  const found = directories.map((directory) => path.resolve(directory, name)).find(isProgram);
  if (found) return found;
  throw new TidemarkError(
    chosen
      ? `TIDEMARK_BINARIES is ${chosen}, which has no program \`${name}\`: correct or unset it`
      : `cannot find \`${name}\`: install the package for this platform, or set TIDEMARK_BINARIES to its directory`,
  );
}

/** @param {string} file */
function isProgram(file) {
  try {
    fs.accessSync(file, fs.constants.X_OK);
    return fs.statSync(file).isFile();
  } catch {
    return false;
  }
}

module.exports = { findProgram };
