// Changes only the whitespace of JSON. Parsing and serializing it would round large numbers and reorder keys.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
const DEPTH_MAX = 32; // keeps the output of deeply nested input linear in size

export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Put each member and element of valid JSON on its own line. */
export function indentJson(text) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  return text.match(TOKEN).map((token) => {
    if (token === "{" || token === "[") depth++;
    else if (token === "}" || token === "]") depth--;
    if (token === ":") return ": ";
    if (token === "}" || token === "]") return line() + token;
    return token === "{" || token === "[" || token === "," ? token + line() : token;
  }).join("");
}

/** Remove the whitespace between the tokens of valid JSON. */
export const compactJson = (text) => text.match(TOKEN).join("");
