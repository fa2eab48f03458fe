// The lints for the console and its tests. Paths are relative to the repository's root.

import js from "@eslint/js";
import globals from "globals";

const MARKUP = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

export default [
  js.configs.recommended,
  {
    rules: {
      eqeqeq: "error",
      "no-var": "error",
      "prefer-const": ["error", { destructuring: "all" }],
    },
  },
  {
    files: ["member/console/*.js"],
    languageOptions: { globals: globals.browser },
    rules: {
      "no-console": "error",
      "no-eval": "error",
      "no-restricted-properties": [
        "error",
        ...MARKUP.map((property) => ({ property, message: "Build elements with dom.js." })),
        { object: "location", property: "hash", message: "Only links.js reads the URL." },
        { object: "location", property: "search", message: "Only links.js reads the URL." },
        {
          object: "document",
          property: "cookie",
          message: "Other origins can cause cookies to be sent.",
        },
      ],
    },
  },
  {
    files: ["tests/console/**/*.js"],
    // Some of the tests' functions run in the page.
    languageOptions: { globals: { ...globals.node, ...globals.browser } },
  },
];
