//! An SVG bar chart of CPU per request and throughput.
//!
//! Bars are relative to a reference peer, so that loads whose figures differ by a factor of thirty
//! fit one scale. A bar is the median, the thin line is the range, and the label is the value.

use super::{Figure, Report, Spread};

const BAR_HEIGHT: f64 = 16.0;
const GROUP_GAP: f64 = 12.0;
const PANEL_WIDTH: f64 = 430.0;
const MARGIN: f64 = 20.0;
const LEFT: f64 = MARGIN + 120.0;
const TOP: f64 = 70.0;
/// The width in pixels of the longest bar in the benchmark chart. The rest of a panel is room for
/// the value labels.
const BARS_WIDTH: f64 = PANEL_WIDTH - 120.0;

pub const RINGFORT_COLOR: &str = "#c2410c";
const PEER_COLORS: [&str; 5] = ["#64748b", "#94a3b8", "#cbd5e1", "#a8a29e", "#d6d3d1"];

/// Draws an SVG bar chart of the benchmark results for `loads`, which are in `section` of the
/// report, relative to Valkey or else the first other server. Returns `None` if there is no other
/// server or no such section.
pub fn svg(report: &Report, section: &str, loads: &[String]) -> Option<String> {
    let servers = report.columns.len();
    let is_valkey = |peer: &usize| report.columns[*peer].to_lowercase().contains("valkey");
    let reference = (1..servers).find(is_valkey).or((1..servers).next())?;
    report.samples.iter().find(|sample| sample.section == section)?;

    let group_height = servers as f64 * BAR_HEIGHT + GROUP_GAP;
    let top_of = |row: usize| TOP + row as f64 * group_height;
    let bottom = top_of(loads.len());
    let (width, height) = (LEFT + 2.0 * PANEL_WIDTH, bottom + servers as f64 * 18.0 + MARGIN);
    let title = format!("{}. {section}, relative to {}", report.title, report.columns[reference]);
    let mut shapes = vec![rect(0.0, 0.0, width, height, "#ffffff"), text(MARGIN, 24.0, &title)];
    let panels = [
        ("server CPU per request, µs (lower is better)", Figure::cpu_name as fn(&str) -> String, 2),
        ("requests per second (higher is better)", Figure::throughput_name, 0),
    ];
    for (panel, (title, name, digits)) in panels.into_iter().enumerate() {
        let left = LEFT + PANEL_WIDTH * panel as f64;
        let mut bars = Vec::new();
        for (row, load) in loads.iter().enumerate() {
            let spread = |server| Spread::of_rounds(&report.values(section, &name(load), server));
            let Some(base) = spread(reference).filter(|base| base.median > 0.0) else { continue };
            bars.extend((0..servers).filter_map(|it| Some((row, it, spread(it)?, base.median))));
        }
        let largest = bars.iter().map(|(.., spread, base)| spread.max / base).fold(1.0, f64::max);
        let x = |ratio: f64| left + ratio * BARS_WIDTH / largest;
        shapes.push(text(left, TOP - 18.0, title));
        shapes.push(line((x(1.0), TOP - 6.0), (x(1.0), bottom - GROUP_GAP), "3 3"));
        for (row, server, Spread { median, min, max }, base) in bars {
            let y = top_of(row) + (server as f64 + 0.5) * BAR_HEIGHT;
            let label = format!("{median:.digits$} ({:.2}×)", median / base);
            shapes.push(rect(left, y - 7.0, x(median / base) - left, 14.0, color(server)));
            shapes.push(line((x(min / base), y), (x(max / base), y), "none"));
            shapes.push(text(x(max / base) + 5.0, y + 4.0, &label));
        }
    }
    for (row, load) in loads.iter().enumerate() {
        shapes.push(text(MARGIN, top_of(row) + (group_height - GROUP_GAP) / 2.0 + 4.0, load));
    }
    for (server, label) in report.columns.iter().enumerate() {
        let y = bottom + server as f64 * 18.0;
        shapes.extend([rect(MARGIN, y, 12.0, 12.0, color(server)), text(38.0, y + 10.0, label)]);
    }
    Some(document(width, height, &shapes))
}

pub fn document(width: f64, height: f64, shapes: &[String]) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         viewBox=\"0 0 {width} {height}\" font-family=\"sans-serif\" font-size=\"12\">\n{}\n</svg>\n",
        shapes.join("\n")
    )
}

fn color(server: usize) -> &'static str {
    server.checked_sub(1).map_or(RINGFORT_COLOR, |peer| PEER_COLORS[peer % PEER_COLORS.len()])
}

pub fn rect(x: f64, y: f64, width: f64, height: f64, fill: &str) -> String {
    format!(
        r#"<rect x="{x:.1}" y="{y:.1}" width="{width:.1}" height="{height:.1}" fill="{fill}"/>"#
    )
}

pub fn line((x1, y1): (f64, f64), (x2, y2): (f64, f64), dashes: &str) -> String {
    let ends = format!(r#"x1="{x1:.1}" y1="{y1:.1}" x2="{x2:.1}" y2="{y2:.1}""#);
    format!(r##"<line {ends} stroke="#0f172a" stroke-dasharray="{dashes}"/>"##)
}

pub fn text(x: f64, y: f64, content: &str) -> String {
    let content = content.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    format!(r#"<text x="{x:.1}" y="{y:.1}">{content}</text>"#)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::report::tests::example;
    use quick_xml::Reader;
    use quick_xml::events::Event;

    /// Counts the XML elements called `name` in an SVG `document`. Panics unless it is well-formed.
    fn count_elements(document: &str, name: &str) -> usize {
        let mut reader = Reader::from_str(document);
        reader.config_mut().check_end_names = true;
        let (mut count, mut depth) = (0, 0usize);
        loop {
            match reader.read_event().unwrap() {
                Event::Eof => break,
                Event::Start(element) => {
                    depth += 1;
                    count += usize::from(element.name().as_ref() == name.as_bytes());
                    assert!(element.attributes().all(|attribute| attribute.is_ok()));
                }
                Event::Empty(element) => {
                    count += usize::from(element.name().as_ref() == name.as_bytes());
                    assert!(element.attributes().all(|attribute| attribute.is_ok()));
                }
                Event::End(_) => depth -= 1,
                _ => {}
            }
        }
        assert_eq!(depth, 0);
        count
    }

    #[test]
    fn chart_is_well_formed_and_has_a_bar_per_figure() {
        let mut report = example();
        report.columns[1] = "a<b & \"c\"".to_owned();
        let chart = svg(&report, "Load", &["GET".into()]).unwrap();
        // The background, three servers in two panels, and three legend entries.
        assert_eq!(count_elements(&chart, "rect"), 1 + 3 * 2 + 3);
        assert_eq!(count_elements(&chart, "svg"), 1);
        assert!(!chart.contains("NaN"));
    }

    #[test]
    fn no_chart_without_peers_or_loads() {
        let mut report = example();
        assert_eq!(svg(&report, "Other", &["GET".into()]), None);
        report.columns.truncate(1);
        assert_eq!(svg(&report, "Load", &["GET".into()]), None);
    }

    #[test]
    fn no_peer_has_the_color_of_ringfort() {
        assert!((1..30).all(|server| color(server) != color(0)));
    }
}
