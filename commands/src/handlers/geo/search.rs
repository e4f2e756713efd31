//! GEOSEARCH and GEOSEARCHSTORE, and the search code that they share with GEORADIUS.

use ringfort_collections::geo::cover::Extent;
use ringfort_collections::geo::{Polygon, Position, Shape, cover};
use ringfort_collections::listpack::Element;
use ringfort_resp::Reply;
use ringfort_resp::args::Args;
use ringfort_resp::error::{CommandResult, Error};
use ringfort_resp::text::number;
use ringfort_store::Type;
use ringfort_store::values::sorted_set::{ScoredMembers, SortedSetView};

use super::nearest::{NearestFirst, Stretch, ranks_in};
use super::{parse_position, parse_unit, reply_distance, reply_position};
use crate::cost;
use crate::handlers::context::Cx;
use crate::handlers::sorted_sets::store;

const UNDECODABLE: Error = Error::new("ERR could not decode requested zset member");

/// A function that returns the longitude and latitude of a geospatial index's member, or `None` if
/// the member does not exist.
type PositionOf<'a> = dyn Fn(&[u8]) -> Option<Position> + 'a;

/// Which geospatial search command is being run: a GEORADIUS variant, GEOSEARCH or GEOSEARCHSTORE.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GeoCommand {
    /// GEORADIUS or GEORADIUSBYMEMBER. `stores` is false for the `_RO` variants.
    Radius {
        by_member: bool,
        stores: bool,
    },
    Search,
    SearchStore,
}

impl GeoCommand {
    fn is_search(self) -> bool {
        matches!(self, GeoCommand::Search | GeoCommand::SearchStore)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sort {
    Nearest,
    Farthest,
}

/// The destination key in which a geospatial search stores its results.
#[derive(Clone, Copy)]
struct Target<'a> {
    key: &'a [u8],
    /// Whether to store distances as scores instead of geohashes (STOREDIST).
    distances: bool,
}

/// The parsed arguments of a geospatial search.
#[derive(Default)]
struct GeoQuery<'a> {
    center: Option<Position>,
    /// Whether a geospatial search was given a center. This can be true while `center` is `None`,
    /// if the source key does not exist.
    has_center: bool,
    extent: Option<(Extent, f64)>,
    with_distance: bool,
    with_hash: bool,
    with_position: bool,
    sort: Option<Sort>,
    /// The COUNT of a geospatial search: the maximum number of results, or 0 for no limit.
    count: usize,
    any: bool,
    target: Option<Target<'a>>,
}

/// A member that a geospatial search found, with its geohash score, coordinates and distance from
/// the center.
struct GeoMatch<'a> {
    member: Element<'a>,
    /// The position of the member's cell in the cover, and its rank. They order equal distances.
    order: (usize, usize),
    score: f64,
    position: Position,
    /// The member's distance from the center of a geospatial search, in meters.
    distance: f64,
}

fn parse_radius(radius: &[u8], unit: &[u8]) -> Result<(Extent, f64), Error> {
    let radius = number::parse_double(radius).ok_or(Error::new("ERR need numeric radius"))?;
    if radius < 0.0 {
        return Err(Error::new("ERR radius cannot be negative"));
    }
    Ok((Extent::Circle { radius }, parse_unit(unit)?))
}

fn parse_box(width: &[u8], height: &[u8], unit: &[u8]) -> Result<(Extent, f64), Error> {
    let width = number::parse_double(width).ok_or(Error::new("ERR need numeric width"))?;
    let height = number::parse_double(height).ok_or(Error::new("ERR need numeric height"))?;
    if width < 0.0 || height < 0.0 {
        return Err(Error::new("ERR height or width cannot be negative"));
    }
    Ok((Extent::Rectangle { width, height }, parse_unit(unit)?))
}

/// Parses the arguments of GEOSEARCH's BYPOLYGON at the start of `args`: the vertex count, then
/// each longitude and latitude. Also returns the number of arguments consumed.
fn parse_polygon(args: &Args) -> Result<(Polygon, usize), Error> {
    const TOO_FEW: Error = Error::new("ERR GEOSEARCH BYPOLYGON must have at least 3 vertices");
    let count =
        number::int32(args.at(0)).map_err(|_| Error::new("ERR invalid number of vertices"))?;
    let count =
        usize::try_from(count).ok().filter(|count| 2 * count < args.len()).ok_or(TOO_FEW)?;
    let vertex = |index: usize| parse_position(args.at(1 + 2 * index), args.at(2 + 2 * index));
    let vertices = (0..count).map(vertex).collect::<Result<_, Error>>()?;
    Ok((Polygon::new(vertices).ok_or(TOO_FEW)?, 1 + 2 * count))
}

impl<'a> GeoQuery<'a> {
    fn is_polygon(&self) -> bool {
        matches!(self.extent, Some((Extent::Polygon(_), _)))
    }

    /// Parses and validates the arguments of the GEOSEARCH or GEORADIUS variant `form`.
    /// `position_of` looks up the coordinates of a member given as the center, and is `None` if the
    /// source key does not exist.
    fn parse(
        args: &Args<'a>,
        form: GeoCommand,
        position_of: Option<&PositionOf>,
    ) -> Result<GeoQuery<'a>, Error> {
        let mut request = GeoQuery::default();
        let first_option = request.parse_base(args, form, position_of)?;
        request.parse_options(args, form, first_option, position_of)?;
        request.check(args, form)?;
        if request.count > 0 && request.sort.is_none() && !request.any {
            request.sort = Some(Sort::Nearest);
        }
        Ok(request)
    }

    /// Parses the positional arguments of a geospatial search command. Returns the index of the
    /// first option.
    fn parse_base(
        &mut self,
        args: &Args<'a>,
        form: GeoCommand,
        position_of: Option<&PositionOf>,
    ) -> Result<usize, Error> {
        match form {
            GeoCommand::Search => Ok(2),
            GeoCommand::SearchStore => {
                self.target = Some(Target { key: args.at(1), distances: false });
                Ok(3)
            }
            GeoCommand::Radius { by_member: false, .. } => {
                self.center = Some(parse_position(args.at(2), args.at(3))?);
                self.extent = Some(parse_radius(args.at(4), args.at(5))?);
                Ok(6)
            }
            GeoCommand::Radius { by_member: true, .. } => {
                if let Some(position_of) = position_of {
                    self.center = Some(position_of(args.at(2)).ok_or(UNDECODABLE)?);
                    self.extent = Some(parse_radius(args.at(3), args.at(4))?);
                }
                Ok(5)
            }
        }
    }

    fn parse_options(
        &mut self,
        args: &Args<'a>,
        form: GeoCommand,
        first: usize,
        position_of: Option<&PositionOf>,
    ) -> Result<(), Error> {
        let is_search = form.is_search();
        let stores = matches!(form, GeoCommand::Radius { stores: true, .. });
        let [mut by_radius, mut by_box, mut from_member, mut from_position] = [false; 4];
        let mut at = first;
        while at < args.len() {
            // The number of arguments after this one.
            let left = args.len() - at - 1;
            // A polygon is both the center and the extent.
            let takes_polygon = is_search && !(by_radius || by_box || from_member || from_position);
            let is_search = is_search && !self.is_polygon();
            match () {
                () if args.is(at, "withdist") => self.with_distance = true,
                () if args.is(at, "withhash") => self.with_hash = true,
                () if args.is(at, "withcoord") => self.with_position = true,
                () if args.is(at, "any") => self.any = true,
                () if args.is(at, "asc") => self.sort = Some(Sort::Nearest),
                () if args.is(at, "desc") => self.sort = Some(Sort::Farthest),
                () if left >= 1 && args.is(at, "count") => {
                    let count = number::integer(args.at(at + 1))?;
                    if count <= 0 {
                        return Err(Error::new("ERR COUNT must be > 0"));
                    }
                    self.count = count as usize;
                    at += 1;
                }
                () if stores && left >= 1 && args.is(at, "store") => {
                    self.target = Some(Target { key: args.at(at + 1), distances: false });
                    at += 1;
                }
                () if stores && left >= 1 && args.is(at, "storedist") => {
                    self.target = Some(Target { key: args.at(at + 1), distances: true });
                    at += 1;
                }
                () if is_search && left >= 1 && !from_position && args.is(at, "frommember") => {
                    if let Some(position_of) = position_of {
                        self.center = Some(position_of(args.at(at + 1)).ok_or(UNDECODABLE)?);
                    }
                    from_member = true;
                    at += 1;
                }
                () if is_search && left >= 2 && !from_member && args.is(at, "fromlonlat") => {
                    self.center = Some(parse_position(args.at(at + 1), args.at(at + 2))?);
                    from_position = true;
                    at += 2;
                }
                () if is_search && left >= 2 && !by_box && args.is(at, "byradius") => {
                    self.extent = Some(parse_radius(args.at(at + 1), args.at(at + 2))?);
                    by_radius = true;
                    at += 2;
                }
                () if is_search && left >= 3 && !by_radius && args.is(at, "bybox") => {
                    let (width, height) = (args.at(at + 1), args.at(at + 2));
                    self.extent = Some(parse_box(width, height, args.at(at + 3))?);
                    by_box = true;
                    at += 3;
                }
                () if takes_polygon && left >= 2 && args.is(at, "bypolygon") => {
                    let (polygon, taken) = parse_polygon(&args.from(at + 1))?;
                    self.center = Some(polygon.center());
                    self.extent = Some((Extent::Polygon(polygon), 1.0));
                    at += taken;
                }
                () if form == GeoCommand::SearchStore && args.is(at, "storedist") => {
                    self.target = Some(Target { key: args.at(1), distances: true });
                }
                () => return Err(Error::SYNTAX),
            }
            at += 1;
        }
        self.has_center = from_member || from_position || self.is_polygon();
        Ok(())
    }

    fn check(&self, args: &Args, form: GeoCommand) -> Result<(), Error> {
        let name = String::from_utf8_lossy(args.at(0));
        if self.target.is_some() && (self.with_distance || self.with_hash || self.with_position) {
            let what = match form {
                GeoCommand::SearchStore => "GEOSEARCHSTORE",
                _ => "STORE option in GEORADIUS",
            };
            return Err(Error::text(format!(
                "ERR {what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        if form.is_search() && !self.has_center {
            return Err(Error::text(format!(
                "ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {name}"
            )));
        }
        if form.is_search() && self.extent.is_none() {
            return Err(Error::text(format!(
                "ERR exactly one of BYRADIUS and BYBOX can be specified for {name}"
            )));
        }
        if self.any && self.count == 0 {
            return Err(Error::new("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn shape(&self) -> Option<Shape> {
        let (extent, unit) = self.extent.clone()?;
        Some(Shape { center: self.center?, unit, extent })
    }

    /// Returns the members of the geospatial index `view` that lie inside `shape`, sorted by
    /// distance and limited by COUNT as the query requests.
    fn find<'v>(&self, view: SortedSetView<'v>, shape: &Shape) -> Result<Vec<GeoMatch<'v>>, Error> {
        let enough = if self.any { self.count } else { usize::MAX };
        let mut matches = Matches { view, enough, visited: 0, found: Vec::new() };
        if self.sort == Some(Sort::Nearest) && self.count > 0 && !self.any {
            matches.add_nearest(shape, self.count)?;
        } else {
            matches.add_all(shape)?;
        }
        let mut found = matches.found;
        let Some(sort) = self.sort else { return Ok(found) };
        let compare = |one: &GeoMatch, other: &GeoMatch| {
            let nearest = one.distance.total_cmp(&other.distance);
            let by_distance = if sort == Sort::Nearest { nearest } else { nearest.reverse() };
            by_distance.then(one.order.cmp(&other.order))
        };
        if (1..found.len()).contains(&self.count) {
            found.select_nth_unstable_by(self.count, compare);
            found.truncate(self.count);
        }
        found.sort_unstable_by(compare);
        Ok(found)
    }
}

/// The members that a search has found so far.
struct Matches<'v> {
    view: SortedSetView<'v>,
    /// The number of members at which the search stops.
    enough: usize,
    visited: usize,
    found: Vec<GeoMatch<'v>>,
}

impl Matches<'_> {
    fn add_all(&mut self, shape: &Shape) -> CommandResult {
        for (cover_position, cell) in cover(shape).into_iter().enumerate() {
            if self.found.len() >= self.enough {
                break;
            }
            self.add(shape, Stretch { cover_position, ranks: ranks_in(self.view, cell) })?;
        }
        Ok(())
    }

    /// Adds the `count` nearest members, and some others.
    fn add_nearest(&mut self, shape: &Shape, count: usize) -> CommandResult {
        let mut search = NearestFirst::new(self.view, shape, count);
        while let Some(stretch) = search.next_stretch() {
            let known = self.found.len();
            self.add(shape, stretch)?;
            for place in &self.found[known..] {
                search.note_match(place.distance);
            }
        }
        Ok(())
    }

    /// Adds those members of `stretch` that are inside `shape`.
    fn add(&mut self, shape: &Shape, Stretch { cover_position, ranks }: Stretch) -> CommandResult {
        self.visited += ranks.len();
        cost::check_elements(self.visited, cost::LOOKUP, self.view.element_bytes())?;
        let mut rank = ranks.start;
        self.view.each_while(ranks, |member, score| {
            let position = Position::of_score(score);
            if let Some(distance) = shape.distance_within(position) {
                let order = (cover_position, rank);
                self.found.push(GeoMatch { member, order, score, position, distance });
            }
            rank += 1;
            self.found.len() < self.enough
        });
        Ok(())
    }
}

/// Runs a geospatial search, and replies with the results or stores them.
pub(super) fn search(cx: &mut Cx, args: &Args, form: GeoCommand) -> CommandResult {
    let source = cx.keys.key(args.at(if form == GeoCommand::SearchStore { 2 } else { 1 }));
    let hasher = cx.keys.keyspace.hasher.clone();
    let view = cx.keys.read_collection(&source, Type::SortedSet)?.map(SortedSetView::of);
    let position_of = view.map(|view| {
        let hasher = &hasher;
        move |member: &[u8]| view.score(hasher, member).map(Position::of_score)
    });
    let position_of = position_of.as_ref().map(|f| f as &PositionOf);
    let request = GeoQuery::parse(args, form, position_of)?;
    let shape = request.shape();
    let found = match (view, &shape) {
        (Some(view), Some(shape)) => request.find(view, shape)?,
        _ => Vec::new(),
    };
    let unit = shape.map_or(1.0, |shape| shape.unit);
    match request.target {
        Some(target) => {
            let event = if form.is_search() { "geosearchstore" } else { "georadiusstore" };
            let mut members = ScoredMembers::default();
            for place in found {
                let score = if target.distances { place.distance / unit } else { place.score };
                members.push(place.member, score);
            }
            let key = cx.keys.key(target.key);
            let count = members.len();
            if store(cx, &key, &members, event)? {
                // Each member counts as a change. `store` has already counted one.
                cx.keys.keyspace.stats.dirty += count.saturating_sub(1) as u64;
                match request.is_polygon() {
                    true => cx.keys.propagate_value(&key),
                    false => cx.keys.propagate_verbatim(args),
                }
            }
            cx.reply.int(count as i64);
        }
        None => reply_found(&mut cx.reply, &request, &found, unit),
    }
    Ok(())
}

fn reply_found(reply: &mut Reply, request: &GeoQuery, found: &[GeoMatch], unit: f64) {
    let options = [request.with_distance, request.with_hash, request.with_position];
    let options = options.iter().filter(|&&option| option).count();
    reply.array(found.len());
    for place in found {
        if options > 0 {
            reply.array(options + 1);
        }
        reply.element(place.member);
        if request.with_distance {
            reply_distance(reply, place.distance / unit);
        }
        if request.with_hash {
            reply.int(place.score as i64);
        }
        if request.with_position {
            reply_position(reply, place.position);
        }
    }
}

/// Implements `GEOSEARCH key center shape [options]`.
///
/// - The center is `FROMMEMBER member` or `FROMLONLAT longitude latitude`.
/// - The shape is `BYRADIUS radius unit` or `BYBOX width height unit`.
/// - `BYPOLYGON count longitude latitude …` replaces both the center and the shape.
/// - The options are `[ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`.
pub fn geosearch(cx: &mut Cx, args: &Args) -> CommandResult {
    search(cx, args, GeoCommand::Search)
}

/// Implements `GEOSEARCHSTORE destination source center shape
/// [options]`. The center and shape are as in [`geosearch`]. The options are `[ASC | DESC] [COUNT
/// count [ANY]] [STOREDIST]`.
pub fn geosearchstore(cx: &mut Cx, args: &Args) -> CommandResult {
    search(cx, args, GeoCommand::SearchStore)
}
