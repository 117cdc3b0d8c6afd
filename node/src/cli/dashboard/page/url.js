// The URL of the page determines its content, so that a view can be sent to a colleague.

export function parameters() {
  return Object.fromEntries(new URLSearchParams(location.search));
}

// A URL with exactly these parameters.
export function link(wanted) {
  const set = Object.entries(wanted).filter(([, value]) => value !== '' && value !== null && value !== undefined && value !== false);
  return `?${new URLSearchParams(set)}`;
}

// The URL of this view with some parameters changed. A changed filter starts at the first page.
export function changed(wanted) {
  return link({ ...parameters(), page: null, ...wanted });
}
