// The parts of Node.js that the unit tests use. The full types would add globals that browsers do not have.

declare module "node:test" {
  /** test runs one test. */
  export function test(name: string, body: () => void): void;
}

declare module "node:assert" {
  /** deepStrictEqual throws an error unless both values have the same content. */
  export function deepStrictEqual(actual: unknown, expected: unknown): void;
}
