// Reports that the dashboard's modules did not load. It is not a module, because it must run without them.

window.addEventListener("error", ({ target }) => {
  if (!(target instanceof HTMLScriptElement)) return;
  const notice = Object.assign(document.createElement("p"), { className: "notice bad" });
  notice.textContent = "The dashboard could not be loaded. Reload the page.";
  document.getElementById("notices").append(notice);
  document.getElementById("state").textContent = "Not connected";
}, { capture: true });
