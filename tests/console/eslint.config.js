// Paths are relative to the repository root, where tests/console/lint runs.
import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser }, rules: { eqeqeq: "error", "no-eval": "error", "no-implied-eval": "error" } },
  { files: ["tests/console/**"], languageOptions: { globals: globals.node } },
];
