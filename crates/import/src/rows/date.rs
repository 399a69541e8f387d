//! Dates in the spellings that have one meaning: the year first, or the month as a word.

use jiff::SignedDuration;
use jiff::civil::{Date, DateTime};
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
const DAY_S: i32 = 24 * 60 * 60;

/// The spellings of a day, with a hyphen in place of each separator.
const DAYS: [&str; 7] =
    ["%Y-%m-%d", "%Y-%b-%d", "%Y-%B-%d", "%d-%b-%Y", "%d-%B-%Y", "%b-%d-%Y", "%B-%d-%Y"];
/// What can precede a day. A weekday must fit the date.
const WEEKDAYS: [&str; 3] = ["", "%a-", "%A-"];

/// Reads a date, perhaps with a time and a zone. Returns its milliseconds since 1970, and whether
/// it lacks a zone.
pub(super) fn date(text: &str) -> Option<(u64, bool)> {
    let (day, time) = match text.find(':') {
        Some(colon) => text.split_at(text[..colon].rfind(['T', ' '])?),
        None => (text, "T00:00"),
    };
    let iso = format!("{}T{}", day_of(day)?, iso_time(&time[1..])?);
    // `Timestamp` refuses the last day of the year 9999, and `DateTime` would drop the offset.
    // jiff would accept any text in brackets after the offset.
    let pieces = Pieces::parse(&iso).ok().filter(|_| !iso.contains('['))?;
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(EPOCH);
    let offset = pieces.to_numeric_offset();
    let offset_s = offset.map_or(0, Offset::seconds);
    let offset_ms = (offset_s.abs() < DAY_S).then_some(i128::from(offset_s) * 1000)?;
    Some(((local.as_millis() - offset_ms).try_into().ok()?, offset.is_none()))
}

/// The date in UTC for a number of milliseconds since 1970.
pub(super) fn of_ms(number: &[u8]) -> Option<String> {
    let ms = str::from_utf8(number).ok()?.parse().ok()?;
    Some(format!("{}Z", EPOCH.checked_add(SignedDuration::from_millis(ms)).ok()?))
}

/// Whether `text` begins like `04/03/2031`, which is in March or in April.
pub(super) fn has_year_last(text: &str) -> bool {
    let numbers: Vec<&str> = words(text).take(3).filter(|it| it.parse::<u16>().is_ok()).collect();
    matches!(numbers[..], [first, _, _] if first.len() <= 2)
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(['-', '/', '.', ',', ' ']).filter(|word| !word.is_empty())
}

/// A short year, as in `4 Mar 31`, is read as a year of antiquity, which [`date`] refuses.
fn day_of(text: &str) -> Option<Date> {
    // The sign of a year is no separator.
    if text.starts_with('-') {
        return None;
    }
    // British English abbreviates September with four letters.
    let text = words(text).collect::<Vec<_>>().join("-").to_lowercase().replace("sept-", "sep-");
    let mut formats = WEEKDAYS.iter().flat_map(|weekday| DAYS.map(|day| [weekday, day].concat()));
    formats.find_map(|format| Date::strptime(format, &text).ok())
}

/// A time such as `9:30 GMT` or `9:30 −5` as ISO 8601 spells it. `None` for any other zone.
fn iso_time(text: &str) -> Option<String> {
    let zone = text.trim_start_matches(|it: char| it.is_ascii_digit() || matches!(it, ':' | '.'));
    let clock = text.strip_suffix(zone).filter(|clock| clock.contains(':'))?;
    let zone = match zone.trim_start() {
        "" => String::new(),
        "Z" | "UTC" | "GMT" => "Z".into(),
        zone if let Some(digits) = zone.strip_prefix('+') => format!("+{}", padded(digits)),
        zone => format!("-{}", padded(zone.strip_prefix(['-', '−'])?)),
    };
    Some(padded(clock) + &zone)
}

/// Gives the hours in `9`, `930` or `9:30` a second digit.
fn padded(time: &str) -> String {
    let digits = time.bytes().take_while(u8::is_ascii_digit).count();
    "0".repeat(digits % 2) + time
}

#[cfg(test)]
mod tests {
    use super::*;

    const MARCH_4_MS: u64 = 1_930_348_800_000;

    #[test]
    fn spellings_with_one_meaning_are_read() {
        for text in [
            "2031-03-04",
            "2031/03/04",
            "2031.3.4",
            "2031-Mar-04",
            "4 Mar 2031",
            "04-MAR-2031",
            "4. March 2031",
            "Mar. 4, 2031",
            "Tuesday, March 4, 2031",
        ] {
            assert_eq!(date(text), Some((MARCH_4_MS, true)), "{text}");
        }
        for text in ["Tue, 04 Mar 2031 09:30:00 GMT", "2031/3/4 9:30Z", "2031-03-04T10:30+01"] {
            assert_eq!(date(text), Some((MARCH_4_MS + 34_200_000, false)), "{text}");
        }
    }

    #[test]
    fn offsets_and_the_last_year_are_read() {
        for text in
            ["2031-03-04 09:30 −05:00", "2031-03-04 9:30\u{a0}−5", "4 Mar 2031 09:30:00 -0500"]
        {
            assert_eq!(date(text), Some((MARCH_4_MS + 52_200_000, false)), "{text}");
        }
        assert_eq!(date("9999-12-31T23:59:59.999Z"), Some((253_402_300_799_999, false)));
        assert_eq!(date("4 Sept 2031"), Some((MARCH_4_MS + 184 * 86_400_000, true)));
    }

    #[test]
    fn no_part_of_a_date_is_ignored() {
        for zone in [
            "–05:00",
            " МСК",
            "時",
            " 15",
            " UTC+1",
            "[Asia/Tokyo]",
            "+01:00[Asia/Tokyo]",
            "+25:00",
            "Z!",
        ] {
            assert_eq!(date(&format!("2031-03-04 09:30{zone}")), None, "{zone}");
        }
        for text in [
            "Mon, 04 Mar 2031",
            "-2031-03-04",
            "2031-123",
            "2031-03-04 09-15:00",
            "2031-03-04 +01:00",
        ] {
            assert_eq!(date(text), None, "{text}");
        }
    }

    #[test]
    fn other_spellings_are_refused() {
        for text in ["04/03/2031", "4.3.2031", "31/03/04", "25-03-2031 12:00"] {
            assert!(date(text).is_none() && has_year_last(text), "{text}");
        }
        for text in [
            "4 Mar 31",
            "4 Ma 2031",
            "Mar 2031",
            "2031/13/04",
            "2031/02/30",
            "2031-03-004",
            "4 Mar 2031 9:30 PM",
            "4 Mar 2031 9:30 EST",
            "4 März 2031",
            "",
        ] {
            assert!(date(text).is_none() && !has_year_last(text), "{text}");
        }
    }
}
