"""The page says that the journal is turned off."""

from browser import chromium, open_section, shows, ui

with chromium() as page, ui() as link:
    page.goto(link)
    shows(page, "Overview")
    open_section(page, "History")
    shows(page, "Changes are not being recorded", "--history-retention")
