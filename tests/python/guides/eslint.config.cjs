// For the code of the Node.js guide, beside which `guide_project.py` copies this file.

const { configs } = require("@eslint/js");

const globals = { AbortSignal: false, Buffer: false, console: false, fetch: false, process: false };

module.exports = [configs.recommended, { languageOptions: { globals } }];
