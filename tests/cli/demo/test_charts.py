"""The charts of the demo's report."""

from xml.etree import ElementTree

from ringraft.cli.support.plot import Point, chart, page


def test_charts_are_well_formed_and_escape_their_text() -> None:
    points = [Point(1, 0, 0, 0), Point(2, 120.5, 100, 140), Point(3, 90, 90, 90)]
    svg = chart("<b> & co", "generation", "Elo", points)
    root = ElementTree.fromstring(svg)
    assert len(root.findall(".//circle")) == 3 and len(root.findall(".//line[@class='bar']")) == 1
    assert "&lt;b&gt; &amp; co" in svg
    assert "nothing to show" in chart("none", "x", "y", [])
    assert ElementTree.fromstring(chart("one", "x", "y", points[:1])) is not None
    marks = [mark.text for mark in root.findall(".//text[@class='tick']")]
    assert marks == ["0", "50", "100", "1", "2", "3", "generation", "Elo"], "round values, and whole generations"
    assert "<script>" not in page("t", [("<script>", "<script>")], [svg])
