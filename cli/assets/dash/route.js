// The page's address, kept in the URL's fragment so that every view can be linked to.

import { withQuery } from './api.js';

/** @import { Kind, Route } from './types.js' */

/** @returns {Route} */
export function currentRoute() {
  const [path = '', query] = location.hash.replace(/^#\/?/, '').split(/\?(.*)/s);
  const [section = '', name = ''] = path.split('/');
  return { section, name: decode(name), params: Object.fromEntries(new URLSearchParams(query)) };
}

/**
 * @param {string} section
 * @param {Route['params']} params
 */
export function href(section, name = '', params = {}) {
  return withQuery(`#/${section}${name && `/${encodeURIComponent(name)}`}`, params);
}

/**
 * @param {string} name
 * @param {Kind} kind
 */
export function topicHref(name, kind = 'topic') {
  return href('topics', name, { kind: kind === 'topic' ? '' : kind });
}

/**
 * The current address with some parameters replaced. An empty value removes a parameter.
 * @param {Route['params']} changes
 */
export function hrefWith(changes) {
  const { section, name, params } = currentRoute();
  return href(section, name, { ...params, ...changes });
}

/**
 * Goes to `hrefWith(changes)` without adding to the browser's history.
 * @param {Route['params']} changes
 */
export function setParams(changes) {
  history.replaceState(null, '', hrefWith(changes));
  dispatchEvent(new Event('hashchange'));
}

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
