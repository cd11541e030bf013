//! Explains schedules that were written for another scheduler. The meaning of a schedule never changes, because
//! deployed jobs must keep their times, so a difference is named together with the pattern that removes it.

use jiff::Timestamp;

pub(super) const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
const MONTHS: [&str; 12] =
    ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];

/// A field's name, its lowest and highest value, and the names of its values.
type FieldKind = (&'static str, usize, usize, &'static [&'static str]);

pub(super) const FIELDS: [FieldKind; 7] = [
    ("second", 0, 59, &[]),
    ("minute", 0, 59, &[]),
    ("hour", 0, 23, &[]),
    ("day", 1, 31, &[]),
    ("month", 1, 12, &MONTHS),
    ("weekday", 0, 7, &WEEKDAYS),
    ("year", 1970, 5000, &[]),
];

pub(super) fn is_zone_prefix(word: &str) -> bool {
    word.starts_with("CRON_TZ=") || word.starts_with("TZ=")
}

/// Warnings about a valid schedule that probably does not mean what its author expects.
pub fn notes_on_schedule(text: &str, zone: &str) -> Vec<String> {
    let (prefix, fields): (Vec<&str>, Vec<&str>) = text.split_whitespace().partition(|it| is_zone_prefix(it));
    let own_zone = prefix.first().and_then(|word| word.split_once('=')).map_or(zone, |it| it.1);
    let mut notes = Vec::from_iter(explain_ignored_zone(text, zone));
    notes.extend(note_on_zone_sign(own_zone));
    if let [minute, hour, day, _, weekday] | [_, minute, hour, day, _, weekday, ..] = fields[..] {
        notes.extend(note_on_starred_day(day, weekday));
        let is_like_quartz =
            day == "?" || fields.len() == 7 || (fields.len() == 6 && weekday.contains(['L', 'l', '#']));
        notes.extend(note_on_weekday_numbers(weekday).filter(|_| is_like_quartz));
        notes.extend(note_on_uneven_step(minute, 60, "m", "hour"));
        notes.extend(note_on_uneven_step(hour, 24, "h", "day"));
    }
    notes
}

/// Explains a single time such as `@at 2030-01-31 09:00[Asia/Tokyo]`, whose zone in brackets has no effect.
pub fn explain_ignored_zone(text: &str, zone: &str) -> Option<String> {
    let (before, named) = text.split_once('[')?;
    let named = named.split(']').next()?.trim_start_matches('!');
    let (prefix, words): (Vec<&str>, Vec<&str>) =
        before.split_whitespace().partition(|it| is_zone_prefix(it));
    let zone = prefix.first().and_then(|word| word.split_once('=')).map_or(zone, |it| it.1);
    let time = words.get(1..)?.join(" ");
    let remedy = match named.starts_with(['+', '-']) {
        true => format!("@at {time}{named}"),
        false => format!("CRON_TZ={named} @at {time}"),
    };
    (!named.eq_ignore_ascii_case(zone) && time.parse::<Timestamp>().is_err())
        .then(|| format!("a zone in brackets is not used, so {time} is a time in {zone}; write {remedy:?}"))
}

fn note_on_zone_sign(zone: &str) -> Option<String> {
    let hours: i8 = zone.strip_prefix("Etc/GMT")?.parse().ok().filter(|hours| *hours != 0)?;
    Some(format!("{zone} is UTC{:+}, because the names under Etc/ have the opposite sign", -hours))
}

fn note_on_starred_day(day: &str, weekday: &str) -> Option<String> {
    let is_restricted = |field: &str| !matches!(field.split(',').next(), Some("*" | "?"));
    let has_star = day.starts_with('*') || weekday.starts_with('*');
    (has_star && is_restricted(day) && is_restricted(weekday) && !weekday.starts_with('+')).then(|| {
        format!(
            "the job runs when either the day {day} or the weekday {weekday} matches; Debian's cron requires both if \
             one begins with *, and for that write the weekday as +{weekday}"
        )
    })
}

fn note_on_weekday_numbers(weekday: &str) -> Option<String> {
    // Replaces the numbers of days with names. Steps, and the counts after `#`, stay.
    let name_days = |sunday: u32| -> Option<String> {
        let mut named = String::new();
        for c in weekday.chars() {
            match c.to_digit(10).filter(|_| !named.ends_with(['/', '#'])) {
                Some(number) => named.push_str(WEEKDAYS[number.checked_sub(sunday)? as usize % 7]),
                None if c.eq_ignore_ascii_case(&'L') && !named.ends_with('#') => named.push_str("#L"),
                None => named.push(c),
            }
        }
        Some(named)
    };
    let here = name_days(0)?;
    let in_quartz = name_days(1)?;
    (here != in_quartz && weekday != "1-7").then(|| {
        format!(
            "the weekday {weekday} means {here}, because Monday is 1 as in cron; Quartz and AWS count Sunday as 1, \
             and for their meaning write {in_quartz}"
        )
    })
}

fn note_on_uneven_step(field: &str, cycle: u32, unit: &str, cycle_name: &str) -> Option<String> {
    let step: u32 = field.strip_prefix("*/").or(field.strip_prefix("0/"))?.parse().ok()?;
    let gap = cycle.checked_rem(step).filter(|gap| *gap > 0)?;
    Some(format!(
        "{field} starts again every {cycle_name}, so the last interval is only {gap}{unit}; for equal intervals write \
         \"@every {step}{unit}\""
    ))
}

/// Explains an invalid schedule that is valid somewhere else.
pub(super) fn explain_foreign_schedule(text: &str) -> Option<String> {
    let text = text.trim();
    let unwrap = |name: &str| text.strip_prefix(name)?.strip_suffix(')');
    if let Some((count, unit)) = unwrap("rate(").and_then(|rate| rate.split_once(' ')) {
        return Some(format!("this is a rate of AWS; write \"@every {count}{unit:.1}\""));
    }
    let pattern = unwrap("cron(").unwrap_or(text);
    match pattern.split_whitespace().collect::<Vec<_>>()[..] {
        [_, _, "?", _, weekday, _] | [_, _, _, _, weekday @ "?", _] => Some(format!(
            "this is a pattern of AWS, which has a year but no seconds; write \"0 {pattern}\"{}",
            note_on_weekday_numbers(weekday).map(|note| format!(", where {note}")).unwrap_or_default()
        )),
        [first, ..] if first.starts_with("MAILTO=") => Some(
            "MAILTO is a setting of cron, not a schedule; a failed run raises an alert, and `quorate job logs` shows \
             its output"
                .to_owned(),
        ),
        [first, ..] if first.contains('=') && !is_zone_prefix(first) => {
            Some("this sets a variable, and is not a schedule; put variables under spec.environment".to_owned())
        }
        _ => None,
    }
}

/// Explains a value that is out of range, or a range that runs downwards. `field` is in capitals.
pub(super) fn advise_on_field(field: &str, (name, lowest, highest, names): FieldKind) -> Option<String> {
    let parse =
        |word: &str| word.parse().ok().or_else(|| Some(names.iter().position(|it| *it == word)? + lowest));
    field.split(',').find_map(|part| {
        if part.starts_with('H') {
            return Some("H is not supported; write a number, and use spread to distribute jobs".to_owned());
        }
        let (range, step) = part.split_once('/').unwrap_or((part, "1"));
        let (from, to) = range.split_once('-').unwrap_or((range, range));
        let first: usize = parse(from)?;
        let last: usize = parse(to)?;
        // Sunday has two numbers.
        let end = highest - usize::from(name == "weekday");
        let span = |from: &str, to: &str| if from == to { from.to_owned() } else { format!("{from}-{to}") };
        if [first, last].iter().any(|value| !(lowest..=highest).contains(value)) {
            let remedy = match lowest == 0 && last == end + 1 && first < last && step == "1" {
                true => format!(", so write {from}-{end}, and add ,0 to include {to}"),
                false => String::new(),
            };
            return Some(format!("{name}s go from {lowest} to {highest}{remedy}"));
        }
        let spell = |value: usize| match names.contains(&from) {
            true => names[value - lowest].to_owned(),
            false => value.to_string(),
        };
        let wrapped = match step.parse().ok().filter(|step| *step > 0 && first > last && name != "year")? {
            1 if first <= end => format!("{},{}", span(from, &spell(end)), span(&spell(lowest), to)),
            step => Vec::from_iter((first..=end).chain(lowest..=last).step_by(step).map(spell)).join(","),
        };
        Some(format!("a range runs upwards, so write {part} as {wrapped}"))
    })
}
