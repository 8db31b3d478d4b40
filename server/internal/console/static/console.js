// Keeps a page up to date by fetching it again and replacing its data-live elements. Everything else
// in the console works without JavaScript.
"use strict";

const POLL_MS = 3000;
const toggle = document.getElementById("live");
const main = document.querySelector("main");
let paused = false;
let loading = false;

function showStatus(text, tone) {
  toggle.textContent = text;
  toggle.className = `live ${tone}`;
}

// Replacing an element would discard the user's focus or selection, or move a button away from
// under the pointer.
function inUse(element) {
  const selection = getSelection();
  return (
    element.querySelector(":focus-visible, input:checked, button:hover, :active") !== null ||
    (!selection.isCollapsed && selection.containsNode(element, true))
  );
}

// Marks a request that the user did not make, so that it does not keep the session alive.
function automatic(href) {
  const address = new URL(href, location.href);
  address.searchParams.set("done", "refresh");
  return address;
}

function update(page) {
  const next = page?.querySelector("main");
  if (!next) {
    showStatus("Disconnected", "bad");
  } else if (next.dataset.page !== main.dataset.page) {
    location.replace(automatic(location.href)); // an outage has begun or ended, or the session has ended
  } else {
    let skipped = false;
    for (const element of main.querySelectorAll("[data-live]")) {
      const replacement = page.getElementById(element.id);
      if (!replacement || element.isEqualNode(replacement)) continue;
      if (inUse(element)) skipped = true;
      else element.replaceWith(replacement);
    }
    showStatus(skipped ? "Paused while in use" : "Live", skipped ? "neutral" : "good");
  }
}

function poll() {
  if (paused || loading || document.hidden) return;
  loading = true;
  // Unlike fetch, XMLHttpRequest can parse HTML without a Trusted Types policy.
  const request = new XMLHttpRequest();
  request.open("GET", automatic(main.dataset.poll));
  request.responseType = "document";
  request.timeout = 20000;
  request.onloadend = () => {
    loading = false;
    if (!paused) update(request.response);
  };
  request.send();
}

if (main.dataset.poll) {
  toggle.hidden = false;
  showStatus("Live", "good");
  toggle.addEventListener("click", () => {
    paused = !paused;
    showStatus(paused ? "Paused" : "Live", paused ? "neutral" : "good");
    poll();
  });
  document.addEventListener("visibilitychange", poll);
  setInterval(poll, POLL_MS);
}

// Change the address, so that a reload neither repeats a bulk action nor shows its notice again.
const address = new URL(document.querySelector("[data-address]")?.dataset.address ?? location.href, location.href);
address.searchParams.delete("done");
if (address.href !== location.href) history.replaceState(null, "", address);
