// The theme's search cannot take a pasted option or message as it is, and no setting changes that. The box therefore
// reports a cleaned text, while it still shows what the reader has typed.
{
  // These are operators. The search finds nothing if one is misplaced, as in `--once`.
  const OPERATORS = /(?<!\w)-+(?=\w)|[:~]/g;
  // Each word counts as a prefix, so the "s" of "60 s" would match most of the manual.
  const LONE_LETTERS = /(?<=\S\s+)[a-z]\b(?![-.]\w)/gi;

  const box = document.querySelector("input[name=query]");
  const typed = Object.getOwnPropertyDescriptor(HTMLInputElement.prototype, "value");
  Object.defineProperty(box, "value", {
    get: () => typed.get.call(box).replace(OPERATORS, " ").replace(LONE_LETTERS, " "),
    set: (text) => typed.set.call(box, text),
  });
  // The theme has already read a query that came with the page's address.
  box.dispatchEvent(new Event("keyup"));
}
