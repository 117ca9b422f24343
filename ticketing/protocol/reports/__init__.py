"""What nodes report and commands read: the admin API's models, and conclusions from them. Nothing here does I/O."""
