from tests.starts.promise import VIOLATIONS


def is_listed(case, verdicts):
    return not verdicts & VIOLATIONS
