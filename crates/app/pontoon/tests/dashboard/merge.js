// The merge of two edits, which needs no browser.

import assert from 'node:assert/strict';

import { merge } from '../../../../api/dashboard/assets/core/diff.js';

export async function mergesKeepBothChanges() {
  let seed = 35;
  const below = (/** @type {number} */ limit) => (seed = (seed * 48_271) % 2_147_483_647) % limit;
  /** Keeps, removes, replaces or doubles each line. @param {string[]} lines @param {string} by */
  const edited = (lines, by) => lines.flatMap((line) => [[], [`${by} ${line}`], [line, `${by} ${line}`]][below(8)] ?? [line]);
  for (let round = 0; round < 500; round += 1) {
    const [top, bottom] = ['top', 'bottom'].map((name) => Array.from({ length: below(12) }, (_, at) => `${name} ${at}`));
    const text = (/** @type {string[]} */ first, /** @type {string[]} */ second) => [...first, 'middle', ...second].join('\n');
    const [mine, theirs] = [edited(top, 'mine'), edited(bottom, 'theirs')];
    const [base, both] = [text(top, bottom), text(mine, theirs)];
    assert.deepEqual(merge(base, text(mine, bottom), text(top, theirs)), { text: both, hasConflict: false });
    assert.deepEqual(merge(base, both, both), { text: both, hasConflict: false });
  }
  assert.deepEqual(merge('a\nb\nc', 'a\nmine\nc', 'a\ntheirs\nC'), { text: 'a\nmine\nC', hasConflict: true });
  assert.deepEqual(merge('a\nb\nc', 'a\nc', 'a\ntheirs\nc'), { text: 'a\nc', hasConflict: true });
}
