/**
 * The lease thread's program: main.ts and its dependencies, bundled by build.js. It is a string so
 * that an application's bundler needs no second entry point or file path.
 */
export declare const source: string;
