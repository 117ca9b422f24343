// The theme's search reads a leading dash, a colon and a tilde as operators, and finds nothing if they are misplaced, as
// in `--once` or in a pasted message. No setting changes that. The box therefore reports its text without them, while
// it still shows what the reader has typed.
{
  const box = document.querySelector("input[name=query]");
  const typed = Object.getOwnPropertyDescriptor(HTMLInputElement.prototype, "value");
  Object.defineProperty(box, "value", {
    get: () => typed.get.call(box).replace(/(?<!\w)-+(?=\w)|[:~]/g, " "),
    set: (text) => typed.set.call(box, text),
  });
  // The theme has already read a query that came with the page's address.
  box.dispatchEvent(new Event("keyup"));
}
