// Changes one line of a service in a Compose file, and keeps the rest with its comments. It knows
// only YAML's block style; for anything else it returns nothing, and the user edits the file.

/** The lines below a key. `at` is the key's own. @typedef {{at: number, end: number}} Block */

/** @param {string} line */
const indentOf = (line) => /^ */.exec(line)?.[0] ?? '';
/** @param {string} line */
const isBlank = (line) => /^\s*(#.*)?$/.test(line);
/** The key of `KEY: …`, `- KEY=…` or `- KEY`. @param {string} line */
const keyOf = (line) => /^ *(?:- +)?["']?([^\s"':=]+)["']?(?:[:=]|\s*$)/.exec(line)?.[1];

/** @param {string[]} lines @param {Block} block */
const firstLine = (lines, { at, end }) => lines.slice(at + 1, end).find((line) => !isBlank(line));

/** @param {string[]} lines @param {Block | undefined} parent @param {string} key @returns {Block | undefined} */
function child(lines, parent, key) {
  if (!parent) return undefined;
  const indent = indentOf(firstLine(lines, parent) ?? '');
  const at = lines.findIndex((line, index) => index > parent.at && index < parent.end && indentOf(line) === indent && keyOf(line) === key);
  if (at < 0) return undefined;
  // The items of a list may be as far left as its key.
  const isItem = (/** @type {string} */ line) => line.startsWith(`${indent}- `);
  const isInside = (/** @type {string} */ line) => indentOf(line).length > indent.length || (isItem(line) && !isItem(lines[at]));
  let end = at + 1;
  for (let index = end; index < parent.end && (isBlank(lines[index]) || isInside(lines[index])); index += 1) {
    if (!isBlank(lines[index])) end = index + 1;
  }
  return { at, end };
}

/** Whether a key has its value in the lines below it, and shares it with no other. @param {string[]} lines @param {Block} block */
const isPlain = (lines, block) => /:\s*(#.*)?$/.test(lines[block.at]) && !/^\s*[[{]/.test(firstLine(lines, block) ?? '{');

/**
 * @param {string} text @param {string} service
 * @param {(lines: string[], block: Block, indent: string) => string[] | undefined} change
 */
function changed(text, service, change) {
  const lines = text.split(/\r?\n/);
  const block = child(lines, child(lines, { at: -1, end: lines.length }, 'services'), service);
  if (!block || !isPlain(lines, block)) return undefined;
  return change(lines, block, indentOf(firstLine(lines, block) ?? ''))?.join(text.includes('\r\n') ? '\r\n' : '\n');
}

/** A text as a value in a Compose file. @param {string} text */
export const scalar = (text) => (/^[a-z][\w./@-]*(:[\w./@-]+)*$/.test(text) ? text : JSON.stringify(text.replaceAll('$', '$$$$')));

/** @param {string} text @param {string} service @param {string} image */
export const withImage = (text, service, image) => changed(text, service, (lines, block, indent) => {
  const old = child(lines, block, 'image');
  return old && !child(lines, block, 'build') ? lines.toSpliced(old.at, old.end - old.at, `${indent}image: ${scalar(image)}`) : undefined;
});

/** Gives a service the stack's variable of this name. @param {string} text @param {string} service @param {string} name */
export const withVariable = (text, service, name) => changed(text, service, (lines, block, indent) => {
  const environment = child(lines, block, 'environment');
  // Its own `environment` would replace one that it gets by a merge.
  if (!environment && child(lines, block, '<<')) return undefined;
  if (!environment) return lines.toSpliced(block.end, 0, `${indent}environment:`, `${indent}  ${name}: \${${name}}`);
  if (!isPlain(lines, environment)) return undefined;
  const first = firstLine(lines, environment) ?? '';
  const line = `${indentOf(first)}${/^ *- /.test(first) ? `- ${name}=` : `${name}: `}\${${name}}`;
  const old = child(lines, environment, name);
  return lines.toSpliced(old?.at ?? environment.end, old ? old.end - old.at : 0, line);
});

/** Takes back what `withVariable` has written, in all services. @param {string} text @param {string} name */
export function withoutVariable(text, name) {
  const lines = text.split('\n');
  const isOwn = (/** @type {string} */ line) => [`${name}: \${${name}}`, `- ${name}=\${${name}}`].includes(line.trim());
  for (let at = lines.findLastIndex(isOwn); at >= 0; at = lines.findLastIndex(isOwn)) {
    const next = lines.slice(at + 1).find((line) => !isBlank(line)) ?? '';
    const isAlone = lines[at - 1]?.trim() === 'environment:' && !(indentOf(next) === indentOf(lines[at]) && /^ *- /.test(next) === /^ *- /.test(lines[at]));
    lines.splice(isAlone ? at - 1 : at, isAlone ? 2 : 1);
  }
  return lines.join('\n');
}

/** Whether a file reads a variable, as `${NAME}` or by its name alone. @param {string} text @param {string} name */
export const usesVariable = (text, name) =>
  [...text.matchAll(/\$\$|\$\{?(\w+)|^ *(?:- +(\w+)|(\w+):) *$/gm)].some((match) => match.slice(1).includes(name));
