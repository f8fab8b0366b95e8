// State that the pages share with app.js.

export const session = {
  /** The answer of /whoami; null before signing in. */
  user: null,
  /** From /status; null until that has answered. */
  clusterId: null,
  /** The last answer of /health. */
  health: null,
  /** Draws the page again from the data that it has. */
  redraw: () => {},
  /** Loads the page's data again. */
  refresh: () => {},
};

export const hasRole = (role) => session.user?.includes.includes(role) ?? false;
