// Differences between texts by lines.

/** @typedef {{from: number, to: number, lines: string[]}} Hunk `lines` replace those from `from` to before `to`. */

/** Beyond so many pairs of lines, all between the first and last difference counts as changed. */
const CELLS_MAX = 4_000_000;

/** @param {string[]} a @param {string[]} b @returns {Hunk[]} What turns `a` into `b`. */
export function hunks(a, b) {
  let [start, endA, endB] = [0, a.length, b.length];
  while (start < endA && start < endB && a[start] === b[start]) start += 1;
  while (endA > start && endB > start && a[endA - 1] === b[endB - 1]) [endA, endB] = [endA - 1, endB - 1];
  const [rows, columns] = [endA - start, endB - start];
  if ((rows + 1) * (columns + 1) > CELLS_MAX) return [{ from: start, to: endA, lines: b.slice(start, endB) }];
  // The length of the longest common subsequence of each two suffixes.
  const common = new Uint16Array((rows + 1) * (columns + 1));
  const cell = (/** @type {number} */ i, /** @type {number} */ j) => i * (columns + 1) + j;
  for (let i = rows - 1; i >= 0; i -= 1) {
    for (let j = columns - 1; j >= 0; j -= 1) {
      common[cell(i, j)] = a[start + i] === b[start + j]
        ? common[cell(i + 1, j + 1)] + 1 : Math.max(common[cell(i + 1, j)], common[cell(i, j + 1)]);
    }
  }
  /** @type {Hunk[]} */
  const found = [];
  for (let [i, j] = [0, 0]; i < rows || j < columns;) {
    if (i < rows && j < columns && a[start + i] === b[start + j]) {
      [i, j] = [i + 1, j + 1];
      continue;
    }
    if (found.at(-1)?.to !== start + i) found.push({ from: start + i, to: start + i, lines: [] });
    const hunk = found[found.length - 1];
    if (i < rows && (j === columns || common[cell(i + 1, j)] >= common[cell(i, j + 1)])) hunk.to = start + (i += 1);
    else hunk.lines.push(b[start + (j += 1) - 1]);
  }
  return found;
}
