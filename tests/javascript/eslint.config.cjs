const { configs } = require("@eslint/js");

module.exports = [configs.recommended, { languageOptions: { globals: { Buffer: false, console: false, process: false } } }];
