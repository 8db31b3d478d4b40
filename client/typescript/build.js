// Builds dist/esm and dist/cjs. npm runs this script when it packs or installs the directory.

import { execFileSync, execSync } from "node:child_process";
import { cpSync, existsSync, readdirSync, rmSync, writeFileSync } from "node:fs";

// `npm pack` prints the archive's name on stdout, so all other output goes to stderr.
const stdio = ["ignore", 2, 2];

if (!existsSync("node_modules/.package-lock.json")) {
  // The flags override settings that are inherited from the calling npm process.
  const flags = "--prefix . --global=false --include=dev --loglevel=error";
  execSync(`npm ci --ignore-scripts --no-audit --no-fund ${flags}`, { stdio });
}
const { build, transform } = await import("esbuild");

rmSync("dist", { recursive: true, force: true });
execFileSync(process.execPath, ["node_modules/typescript/bin/tsc", "-p", "tsconfig.build.json"], {
  stdio,
});
cpSync("dist/esm", "dist/cjs", { recursive: true });
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs" }\n');

const node = { platform: "node", target: "node20" };
const thread = await build({
  ...node,
  entryPoints: ["src/thread/main.ts"],
  bundle: true,
  write: false,
});
const source = `export const source = ${JSON.stringify(thread.outputFiles[0].text)};`;
const entryPoints = readdirSync("src", { recursive: true })
  .filter((name) => name.endsWith(".ts") && !name.startsWith("thread"))
  .map((name) => `src/${name}`);

for (const format of ["esm", "cjs"]) {
  await build({ ...node, entryPoints, format, outdir: `dist/${format}` });
  writeFileSync(`dist/${format}/thread/source.js`, (await transform(source, { format })).code);
}
