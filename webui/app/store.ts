// A value that components outside each other's tree can share.

import { useLayoutEffect, useState } from "preact/hooks";

/** Store holds a value and notifies its subscribers of each change. */
export class Store<T> {
  private listeners = new Set<() => void>();

  constructor(public value: T) {}

  /** set replaces the value. */
  set(value: T): void {
    if (Object.is(value, this.value)) return;
    this.value = value;
    for (const listener of [...this.listeners]) listener();
  }

  /** subscribe calls listener after each change, until the returned function is called. */
  subscribe(listener: () => void): () => void {
    this.listeners.add(listener);
    return () => void this.listeners.delete(listener);
  }
}

/** useStore returns the value of a store, and renders the component again when the value changes. */
export function useStore<T>(store: Store<T>): T {
  const [, setSeen] = useState({ value: store.value });
  useLayoutEffect(() => {
    const update = () => setSeen((seen) => (Object.is(seen.value, store.value) ? seen : { value: store.value }));
    update();
    return store.subscribe(update);
  }, [store]);
  return store.value;
}
