// Explains why the dashboard's modules did not load, as when the member takes a reverse proxy for another site.
//
// This is not a module, because a browser requests those with the `Origin` header for which the member may refuse them.

window.addEventListener("error", async ({ target }) => {
  if (!(target instanceof HTMLScriptElement)) return;
  const refusal = await fetch(target.src, { method: "POST" }) // unlike a GET, this also has the header
    .then((response) => (response.status === 403 ? response.text() : null), () => null);
  const notice = Object.assign(document.createElement("p"), { className: "notice bad" });
  notice.textContent = `The dashboard could not be loaded${refusal ? `: ${refusal}` : ". Reload the page."}`;
  document.getElementById("notices").append(notice);
  document.getElementById("state").textContent = "Not connected";
}, { capture: true });
