"""What commands print: results, errors, pages, steps and the story of events."""
