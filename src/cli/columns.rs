//! Tables for terminals.

/// Spaces between two columns.
const COLUMN_GAP: usize = 2;

/// A column of a table.
pub(super) struct Column {
    name: &'static str,
    /// Its least width, so that the table does not jump when a word changes.
    min_width: usize,
    /// Whether it is left out of a narrow terminal: the highest number first; 0: never.
    drop_priority: u8,
    is_number: bool,
}

pub(super) const fn text_column(name: &'static str, min_width: usize, drop_priority: u8) -> Column {
    Column { name, min_width, drop_priority, is_number: false }
}

/// A column whose values stand at its right side.
pub(super) const fn number_column(
    name: &'static str,
    min_width: usize,
    drop_priority: u8,
) -> Column {
    Column { name, min_width, drop_priority, is_number: true }
}

/// The columns that are shown: the place of each in a row, its width, and its description.
pub(super) struct TableLayout(Vec<(usize, usize, &'static Column)>);

impl TableLayout {
    /// Columns for these rows, as many as `room` has space for. A column that may be left out is so too if it has no
    /// values, such as the machines outside of Kubernetes.
    pub fn new(
        columns: &'static [Column],
        rows: &[impl AsRef<[String]>],
        max_width: usize,
    ) -> TableLayout {
        let longest = |index: usize| {
            let cells = rows.iter().filter_map(|row| row.as_ref().get(index));
            cells.map(|cell| cell.chars().count()).max().unwrap_or_default()
        };
        let measured =
            columns.iter().enumerate().map(|(index, column)| (index, longest(index), column));
        let visible =
            measured.filter(|(_, longest, column)| column.drop_priority == 0 || *longest > 0);
        let with_width = |(index, longest, column): (usize, usize, &'static Column)| {
            (index, longest.max(column.min_width).max(column.name.len()), column)
        };
        let mut layout = TableLayout(visible.map(with_width).collect());
        while layout.width() > max_width {
            let drop_priority =
                layout.0.iter().map(|(.., column)| column.drop_priority).max().unwrap_or_default();
            if drop_priority == 0 {
                break;
            }
            layout.0.retain(|(.., column)| column.drop_priority != drop_priority);
        }
        layout
    }

    fn width(&self) -> usize {
        self.0
            .iter()
            .map(|(_, width, _)| width + COLUMN_GAP)
            .sum::<usize>()
            .saturating_sub(COLUMN_GAP)
    }

    /// Makes the first column narrower if the table is too wide. Returns its width.
    pub fn shrink_first_column(&mut self, max_width: usize) -> usize {
        let excess = self.width().saturating_sub(max_width);
        let Some((_, width, column)) = self.0.first_mut() else { return 0 };
        *width = width.saturating_sub(excess).max(column.min_width);
        *width
    }

    /// The names of the columns.
    pub fn format_header(&self) -> String {
        self.join_cells(|_, column| column.name)
    }

    /// A row.
    pub fn format_row(&self, cells: &[String]) -> String {
        self.join_cells(|index, _| cells.get(index).map_or("", String::as_str))
    }

    fn join_cells<'a>(&self, cell: impl Fn(usize, &'static Column) -> &'a str) -> String {
        let cells = self.0.iter().map(|(index, width, column)| match column.is_number {
            true => format!("{:>width$}", cell(*index, column)),
            false => format!("{:width$}", cell(*index, column)),
        });
        cells.collect::<Vec<_>>().join(&" ".repeat(COLUMN_GAP)).trim_end().to_owned()
    }
}
