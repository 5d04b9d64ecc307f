"""The parts of `wide_table.py`.

A scenario is a function that prepares an input of a given size, times steps on it with a `Trial`, and checks their results. Each step is a
row of the table. To add a scenario, write the function in a module `rows_*`, and add it to that module's `SCENARIOS`.
"""
