// Ranks guides above reference pages in search results. mdBook has no setting for this, so we wrap
// its search library. Try a search after upgrading mdBook.

/**
 * @typedef {{ ref: number, score: number }} Match
 * @typedef {(query: string, options: object) => Match[]} Search
 * @typedef {object} MdBook
 * @property {{ Index: { prototype: { search: Search } } }} elasticlunr
 * @property {{ doc_urls: string[] }} search The URL of each section, in reading order.
 */

{
  const GUIDE_BOOST = 2;
  const GUIDE_INTRO_BOOST = 3;

  const mdbook = /** @type {MdBook} */ (/** @type {unknown} */ (window));
  const index = mdbook.elasticlunr.Index.prototype;
  const search = index.search;

  /** @param {number} section */
  const pageOf = (section) => mdbook.search.doc_urls[section]?.split("#")[0] ?? "";

  /** @param {Match} match */
  const rank = ({ ref, score }) => {
    if (!/^(guides|getting-started)\//.test(pageOf(ref))) return score;
    return score * (pageOf(ref) === pageOf(ref - 1) ? GUIDE_BOOST : GUIDE_INTRO_BOOST);
  };

  index.search = function (query, options) {
    return search.call(this, query, options).sort((a, b) => rank(b) - rank(a));
  };
}
