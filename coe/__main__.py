"""`python -m coe`: the command line on machines that have the program as a folder, as those of the cluster files do."""

from coe.cli.main import main

if __name__ == "__main__":
    main()
