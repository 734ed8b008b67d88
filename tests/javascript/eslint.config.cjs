const { configs } = require("@eslint/js");

const readOnly = (names) => Object.fromEntries(names.split(/\s+/).map((name) => [name, false]));
const BROWSER = `AbortSignal Blob FormData URL URLSearchParams XMLHttpRequest addEventListener clearInterval clearTimeout
  crypto document fetch location navigator removeEventListener scrollTo setInterval setTimeout`;

module.exports = [
  configs.recommended,
  { files: ["broker/http/console/web/*.js"], languageOptions: { globals: readOnly(BROWSER) } },
  // TypeScript checks all other files, and knows their globals.
  { ignores: ["broker/http/console/web/*.js"], rules: { "no-undef": "off" } },
];
