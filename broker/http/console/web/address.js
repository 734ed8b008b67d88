// The address of the page. It holds the view and its search, so both survive a reload and can be shared.

/** `a=1&b=x`, without what is empty. */
export const query = (fields) =>
  new URLSearchParams(Object.entries(fields).filter(([, value]) => value != null && value !== '')).toString();

/** `#/topics/orders?in=key` -> `{ path: ['topics', 'orders'], fields: { in: 'key' } }` */
export function route() {
  const [path, fields = ''] = location.hash.replace(/^#\/?/, '').split('?');
  const decode = (part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  };
  return {
    path: path.split('/').filter(Boolean).map(decode),
    fields: Object.fromEntries(new URLSearchParams(fields)),
  };
}

/** Changes fields of the current view, without an entry in the browser's history. */
export function setFields(changed) {
  const [path] = location.hash.split('?');
  location.replace([path, query({ ...route().fields, ...changed })].filter(Boolean).join('?'));
}
