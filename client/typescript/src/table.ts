const minDeletions = 500;

/**
 * A map for entries that live briefly, such as one per message.
 *
 * V8 links each discarded hash table of a Map or Set to its successor. Once one table is in the old
 * generation, that chain keeps deleted entries alive until a full garbage collection. Replacing the
 * Map from time to time breaks the chain.
 */
export class Table<K, V> {
  #map = new Map<K, V>();
  #deletions = 0;

  get size(): number {
    return this.#map.size;
  }

  get(key: K): V | undefined {
    return this.#map.get(key);
  }

  set(key: K, value: V): void {
    this.#map.set(key, value);
  }

  delete(key: K): void {
    this.#map.delete(key);
    if (++this.#deletions < minDeletions + this.size * 4) return;
    this.#map = new Map(this.#map);
    this.#deletions = 0;
  }

  clear(): void {
    this.#map.clear();
  }

  values(): V[] {
    return [...this.#map.values()];
  }
}
