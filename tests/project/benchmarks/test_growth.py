"""The check of growth judges the median of its samples."""

from benchmarks.growth import Cost, Growth


def growth(ratios, iterations_ms=(10, 10, 10, 10, 10)):
    large = [Cost(100 * ratio, longest) for ratio, longest in zip(ratios, iterations_ms, strict=True)]
    return Growth([Cost(100, 1)] * len(large), large)


def test_two_disturbed_samples_of_five_do_not_fail_a_job():
    disturbed = growth([12, 21.7, 13, 15.1, 14], [10, 300, 10, 120, 10])
    assert disturbed.passes
    assert disturbed.cells()[2] == "14 (12 to 21.7)"


def test_two_lucky_samples_of_five_do_not_pass_a_job():
    assert not growth([16, 10, 15.1, 10, 17]).passes
    assert not growth([10] * 5, [101, 10, 101, 10, 101]).passes
