"""Rates a list of results, where a voter rates the sums that it keeps."""

from ringraft.training.ratings.fit import ANCHORS, rate_sums
from ringraft.training.ratings.sums import ResultSums


def rate(results, anchors=ANCHORS):
    return rate_sums(ResultSums(results), anchors)
