// The key of a run, such as "discs.hex7_3p:big". No other module splits or joins it, as with ringraft/run_key.py.

/** @param {string} key */
export function partsOf(key) {
  const [variant, name = ""] = key.split(":");
  const [, boardType = variant, players = "2"] = variant.match(/^(.*)_(\d+)p$/) ?? [];
  return { variant, name, boardType, players: Number(players) };
}

/** @param {string} key */
export const variantOf = (key) => partsOf(key).variant;

/**
 * @param {string} variant
 * @param {string | null} [name]
 */
export const runKey = (variant, name) => (name ? `${variant}:${name}` : variant);
