//! Labelled form fields.

use maud::{Html, Output, ToHtml, html};

use crate::{Params, ui};

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Kind {
    #[default]
    Text,
    Password,
    Number,
    Textarea,
    Checkbox,
    Select,
    Radios,
    Checkboxes,
    Hidden,
    Heading,
}

#[derive(Clone, Default)]
pub(crate) struct Field {
    kind: Kind,
    name: String,
    label: String,
    values: Vec<String>,
    /// Values with their labels.
    choices: Vec<(String, String)>,
    suggestions: Vec<String>,
    help: Option<String>,
    placeholder: Option<String>,
    is_required: bool,
    is_half: bool,
}

impl Field {
    fn new(kind: Kind, name: &str, label: &str) -> Field {
        Field { kind, name: name.to_owned(), label: label.to_owned(), ..Field::default() }
    }

    fn choices(self, choices: impl IntoIterator<Item = (impl ToString, impl ToString)>) -> Field {
        let choices = choices.into_iter().map(|(value, label)| (value.to_string(), label.to_string())).collect();
        Field { choices, ..self }
    }

    pub(crate) fn text(name: &str, label: &str) -> Field {
        Field::new(Kind::Text, name, label)
    }

    pub(crate) fn password(name: &str, label: &str) -> Field {
        Field::new(Kind::Password, name, label)
    }

    pub(crate) fn number(name: &str, label: &str) -> Field {
        Field::new(Kind::Number, name, label)
    }

    pub(crate) fn textarea(name: &str, label: &str) -> Field {
        Field::new(Kind::Textarea, name, label)
    }

    pub(crate) fn checkbox(name: &str, label: &str, is_checked: bool) -> Field {
        Field::new(Kind::Checkbox, name, label).values(is_checked.then_some("on"))
    }

    pub(crate) fn select<T: ToString>(name: &str, label: &str, choices: impl IntoIterator<Item = (T, T)>) -> Field {
        Field::new(Kind::Select, name, label).choices(choices)
    }

    pub(crate) fn radios<T: ToString>(name: &str, label: &str, choices: impl IntoIterator<Item = (T, T)>) -> Field {
        Field::new(Kind::Radios, name, label).choices(choices)
    }

    pub(crate) fn checkboxes<T: ToString>(name: &str, label: &str, choices: impl IntoIterator<Item = (T, T)>) -> Field {
        Field::new(Kind::Checkboxes, name, label).choices(choices)
    }

    pub(crate) fn hidden(name: &str, value: impl ToString) -> Field {
        Field::new(Kind::Hidden, name, "").value(value)
    }

    /// Starts a group of fields.
    pub(crate) fn heading(label: &str) -> Field {
        Field::new(Kind::Heading, "", label)
    }

    pub(crate) fn value(self, value: impl ToString) -> Field {
        self.values([value])
    }

    pub(crate) fn values(self, values: impl IntoIterator<Item = impl ToString>) -> Field {
        Field { values: values.into_iter().map(|value| value.to_string()).collect(), ..self }
    }

    pub(crate) fn suggestions(self, values: impl IntoIterator<Item = impl ToString>) -> Field {
        Field { suggestions: values.into_iter().map(|value| value.to_string()).collect(), ..self }
    }

    pub(crate) fn help(self, help: &str) -> Field {
        Field { help: Some(help.to_owned()), ..self }
    }

    pub(crate) fn placeholder(self, placeholder: &str) -> Field {
        Field { placeholder: Some(placeholder.to_owned()), ..self }
    }

    pub(crate) fn required(self) -> Field {
        Field { is_required: true, ..self }
    }

    /// Shares its row with another field on a wide screen.
    pub(crate) fn half(self) -> Field {
        Field { is_half: true, ..self }
    }

    pub(crate) fn is_visible(&self) -> bool {
        self.kind != Kind::Hidden
    }

    pub(crate) fn is_checkbox_named(&self, name: &str) -> bool {
        matches!(self.kind, Kind::Checkbox | Kind::Checkboxes) && self.name == name
    }

    pub(crate) fn is_textarea_named(&self, name: &str) -> bool {
        self.kind == Kind::Textarea && self.name == name
    }

    /// What a browser would submit if the field were left as it is.
    pub(crate) fn initial_values(&self) -> impl Iterator<Item = (&str, &str)> {
        self.values.iter().map(|value| (self.name.as_str(), value.as_str()))
    }

    /// The field with what the user entered in place of its initial value.
    pub(crate) fn refilled(&self, entered: &Params) -> Field {
        self.clone().values(entered.all(&self.name))
    }

    fn control(&self, id: &str, help_id: Option<&str>) -> Html {
        let value = self.values.first().map_or("", String::as_str);
        let list_id = (!self.suggestions.is_empty()).then(|| format!("{id}-suggestions"));
        let (input_type, autocomplete) = match self.kind {
            Kind::Password => ("password", "new-password"),
            Kind::Number => ("number", "off"),
            _ => ("text", "off"),
        };
        html! {
            @match self.kind {
                Kind::Select => {
                    select id=(id) name=(self.name) required[self.is_required] aria-describedby=[help_id] {
                        @for (choice, label) in &self.choices {
                            option value=(choice) selected[choice == value] { (label) }
                        }
                    }
                }
                Kind::Textarea => {
                    textarea id=(id) name=(self.name) rows="3" required[self.is_required] spellcheck="false"
                        placeholder=[&self.placeholder] aria-describedby=[help_id] { (value) }
                }
                _ => {
                    input id=(id) name=(self.name) type=(input_type) value=(value) required[self.is_required]
                        placeholder=[&self.placeholder] aria-describedby=[help_id] list=[&list_id]
                        autocomplete=(autocomplete) autocapitalize="none" spellcheck="false";
                    @if let Some(list_id) = &list_id {
                        datalist id=(list_id) { @for value in &self.suggestions { option value=(value) {} } }
                    }
                }
            }
        }
    }
}

impl ToHtml for Field {
    fn append_html_to(&self, output: &mut Output) {
        let id = format!("field-{}", self.name);
        let help_id = self.help.as_ref().filter(|_| self.kind != Kind::Heading).map(|_| format!("{id}-help"));
        let help = html! { @if let Some(help) = &self.help { p.help id=[&help_id] { (ui::prose(help)) } } };
        output.push(html! {
            @match self.kind {
                Kind::Hidden => { input type="hidden" name=(self.name) value=[self.values.first()]; }
                Kind::Heading => { div.field-heading { h2 { (self.label) } (help) } }
                Kind::Checkbox => {
                    div.field.half[self.is_half] {
                        label.check {
                            input type="checkbox" id=(id) name=(self.name) checked[!self.values.is_empty()]
                                aria-describedby=[&help_id];
                            (self.label)
                        }
                        (help)
                    }
                }
                Kind::Radios | Kind::Checkboxes => {
                    @let input_type = if self.kind == Kind::Radios { "radio" } else { "checkbox" };
                    fieldset.field.half[self.is_half] aria-describedby=[&help_id] {
                        legend { (self.label) }
                        div.row {
                            @for (value, label) in &self.choices {
                                label.check.choice {
                                    input type=(input_type) name=(self.name) value=(value)
                                        checked[self.values.contains(value)];
                                    (ui::text(label))
                                }
                            }
                        }
                        (help)
                    }
                }
                _ => {
                    div.field.half[self.is_half] {
                        label for=(id) { (ui::prose(&self.label)) }
                        (self.control(&id, help_id.as_deref()))
                        (help)
                    }
                }
            }
        });
    }
}
