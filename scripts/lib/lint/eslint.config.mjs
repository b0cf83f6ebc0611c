import js from '@eslint/js';
import globals from 'globals';

const PAGE = 'src/api/src/http/page/**';

export default [
  js.configs.recommended,
  { files: [PAGE], languageOptions: { globals: globals.browser } },
  { ignores: [PAGE], languageOptions: { globals: globals.node } },
];
