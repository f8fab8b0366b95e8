// The light and dark themes. The page follows the system until the user chooses the other theme.

const KEY = "ringraft.theme";
const systemIsDark = matchMedia("(prefers-color-scheme: dark)");
const systemTheme = () => (systemIsDark.matches ? "dark" : "light");

export const otherTheme = () => (document.documentElement.dataset.theme === "dark" ? "light" : "dark");

function apply() {
  document.documentElement.dataset.theme = localStorage.getItem(KEY) ?? systemTheme();
}

export function toggleTheme() {
  if (otherTheme() === systemTheme()) localStorage.removeItem(KEY);
  else localStorage.setItem(KEY, otherTheme());
  apply();
}

/** Applies the theme now and whenever the system's theme changes. */
export function followTheme(onChange) {
  apply();
  systemIsDark.addEventListener("change", () => {
    apply();
    onChange();
  });
}
