const { configs } = require("@eslint/js");

const readOnly = (names) => Object.fromEntries(names.split(/\s+/).map((name) => [name, false]));
const BROWSER = `Blob FormData URL URLSearchParams addEventListener clearTimeout document fetch location navigator
  removeEventListener scrollTo setTimeout`;

module.exports = [
  configs.recommended,
  { files: ["tests/**"], languageOptions: { globals: readOnly("Buffer console process") } },
  { files: ["broker/console/web/*.js"], languageOptions: { globals: readOnly(BROWSER) } },
];
